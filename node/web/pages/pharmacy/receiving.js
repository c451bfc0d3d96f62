// Receiving: accept shipments or parts of them, and open containers so that their packs can be given out.
import { words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { say } from '../view.js';
import { feedOf, framed, trying } from './frame.js';
import { containerName, goodsLine, shipmentCard } from './shipment.js';

/**
 * @typedef {{ shipments: import('./shipment.js').Shipment[], containers: import('./shipment.js').Container[] }} Arrivals
 * @typedef {import('./frame.js').Feed<Arrivals>} Feed
 */

/**
 * @param {Feed} feed
 * @param {string} act
 * @param {object} wish
 * @param {string} sentence
 */
async function change(feed, act, wish, sentence) {
  await feed.change(`/v1/counter/${act}`, wish);
  say(words(sentence), false, null);
}

/**
 * @param {Feed} feed
 * @param {import('./shipment.js').Container} container
 */
const containerCard = (feed, container) => html`
  <section class="card closed">
    <h3>${containerName(container)}</h3>
    <ul class="lines">${container.lines.map((line) => goodsLine(line))}</ul>
    ${container.sscc ? html`
      <button @click=${trying(() => change(feed, 'unpack', { sscc: container.sscc }, 'receiving.unpacked'))}>${words('receiving.unpack')}</button>` : omitted}
  </section>`;

/** @param {import('./goods.js').Here} here */
export async function show(here) {
  // A card stays the same element while its shipment does, so that an update keeps what was typed into it.
  /** @type {Map<string, HTMLElement>} */
  let cards = new Map();
  const { place } = await feedOf(here, '/v1/counter/arrivals', (/** @type {Arrivals} */ { shipments, containers }, feed) => {
    cards = new Map(shipments.map((each) => {
      const key = JSON.stringify(each);
      return [key, cards.get(key) ?? shipmentCard(here, each, (wish, sentence) => change(feed, 'receive', wish, sentence))];
    }));
    return html`
      <div class="receiving">
        <div id="shipments" class="stack">
          <h2>${words('receiving.onTheirWay')}</h2>
          ${cards.size ? [...cards.values()] : html`<p class="none">${words('receiving.noShipments')}</p>`}
        </div>
        <div id="containers" class="stack">
          <h2>${words('receiving.toUnpack')}</h2>
          ${containers.length ? containers.map((each) => containerCard(feed, each)) : html`<p class="none">${words('receiving.noContainers')}</p>`}
        </div>
      </div>`;
  });
  return framed('receiving', place);
}
