// Receiving: accept shipments or parts of them, and open containers so that their packs can be given out.
import { get } from '../../js/node.js';
import { listen } from '../../js/wedge.js';
import { words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { h, say } from '../view.js';
import { feedOf, framed, trying } from './frame.js';
import { why } from './goods.js';
import { containerName, goodsLine, shipmentCard, tickScanned } from './shipment.js';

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

/**
 * A field for a scanner, which ticks what has arrived. Only a button accepts the goods.
 * @param {import('./goods.js').Here} here
 * @param {() => Map<string, HTMLElement>} cards each under the JSON of its shipment
 */
function scanField({ me }, cards) {
  const field = h('input', { id: 'arrived', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  /** @param {string} text */
  async function tick(text) {
    // An SSCC is the 18-digit number of a container. A scanner may put its code for the barcode's type, such as "]C1",
    // and GS1's "(00)" or "00" before it.
    const sscc = /^(?:\]\w\d)?(?:\(00\)|00)?(\d{18})$/.exec(text.replace(/\s/g, ''))?.[1];
    /** @type {import('./shipment.js').Scan} */
    const scan = sscc ? { sscc } : await get(me, '/v1/products/barcode', { text });
    let sentence = 'receiving.notExpected';
    for (const [shipment, card] of cards()) {
      sentence = tickScanned(card, JSON.parse(shipment), scan) ?? sentence;
      if (sentence.startsWith('receiving.scanned')) break;
    }
    say(words(sentence, { code: sscc ?? scan.serial ?? scan.lot }), sentence !== 'receiving.scanned', null);
  }
  listen(field, {
    scanned: (/** @type {string} */ text) => tick(text).catch((error) => say(error.status === 400 ? words('counter.scan-again') : why(error), true, null)),
    entered: () => null,
    cancelled: () => null,
    taught: () => say(words('counter.taught'), false, null),
  });
  return html`<label class="field scan-arrivals">${words('receiving.scan')}${field}</label>`;
}

/** @param {import('./goods.js').Here} here */
export async function show(here) {
  // A card stays the same element while its shipment does, so that an update keeps what was typed into it.
  /** @type {Map<string, HTMLElement>} */
  let cards = new Map();
  const { place } = await feedOf(here, '/v1/counter/arrivals', (/** @type {Arrivals} */ { shipments, containers }, feed) => {
    cards = new Map(shipments.map((each) => {
      const key = JSON.stringify(each);
      return [key, cards.get(key) ?? shipmentCard(here, each, (act, wish, sentence) => change(feed, act, wish, sentence))];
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
  return framed('receiving', [scanField(here, () => cards), place]);
}
