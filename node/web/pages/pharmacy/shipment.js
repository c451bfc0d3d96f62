// One shipment on the page for receiving: its goods, and a form for the part of them that has arrived.
//
// A line is the packs of one lot. Its `serials` are null if they have none, and empty if they are too many to list.
// `sscc` is the number on a container's label.
import { listed, stated, words } from '../../words/words.js';
import { html, omitted, stateful } from '../template.js';
import { say, sure } from '../view.js';
import { trying } from './frame.js';
import { expiryDay, productName } from './goods.js';

/**
 * @typedef {object} Line
 * @property {string} gtin
 * @property {import('./goods.js').Product | null} product
 * @property {string} lot
 * @property {string} expires
 * @property {number} packs
 * @property {number} recalled_packs
 * @property {number} [quarantined_packs]
 * @property {string[] | null} serials
 * @typedef {{ sscc: string | null, lines: Line[] }} Container
 * @typedef {{ shipment: string, sender: string, time: string, until: string, documents: string[], lines: Line[], containers: Container[] }} Shipment
 * @typedef {{ sscc?: string, gtin?: string, lot?: string | null, serial?: string | null }} Scan
 */

/**
 * @param {Line} line
 * @param {unknown} [more]
 */
export const goodsLine = (line, more = omitted) => html`
  <li>
    <div>
      ${productName(line)}
      <small>${words('receiving.lot', { lot: line.lot, day: expiryDay(line.expires) })}
        ${line.recalled_packs ? html`<span class="mark">${words('receiving.recalled', { count: line.recalled_packs })}</span>` : omitted}
        ${line.quarantined_packs ? html`<span class="mark">${words('receiving.quarantined', { count: line.quarantined_packs })}</span>` : omitted}
        ${Date.parse(line.expires) < Date.now() ? html`<span class="mark">${words('receiving.expired')}</span>` : omitted}
      </small>
    </div>
    <b class="whole">${words('receiving.packs', { count: line.packs })}</b>
    ${more}
  </li>`;

/** @param {Container} container */
export const containerName = ({ sscc }) => (sscc ? words('receiving.container', { sscc }) : words('receiving.unlabelled'));

/**
 * @param {string} name
 * @param {string} value
 */
const tick = (name, value, label = value) => html`<label class="pick"><input type="checkbox" name=${name} value=${value}>${label}</label>`;

/**
 * @param {Line} line
 * @param {number} place
 */
function partOf({ serials, packs }, place) {
  const name = `line-${place}`;
  if (!serials) {
    return html`<label class="part-of pick">${words('receiving.arrived')}
      <input type="number" name=${name} min="0" max=${packs} step="1" value="0" required></label>`;
  }
  if (!serials.length) return html`<p class="part-of soft">${words('receiving.tooMany')}</p>`;
  return html`<fieldset class="part-of"><legend>${words('receiving.whichSerials')}</legend>${serials.map((serial) => tick(name, serial))}</fieldset>`;
}

/**
 * The goods that a form names, as the node takes them.
 * @param {Line[]} lines
 * @param {FormData} form
 */
function namedGoods(lines, form) {
  const packs = lines.flatMap(({ gtin, lot, serials }, place) => {
    const values = form.getAll(`line-${place}`);
    const named = serials ? values.length && { serials: values } : Number(values[0]) && { quantity: Number(values[0]) };
    return named ? [{ gtin, lot, ...named }] : [];
  });
  return { packs, containers: form.getAll('container') };
}

/**
 * @param {import('./goods.js').Here} here
 * @param {Shipment} shipment
 * @param {(act: string, wish: object, sentence: string) => Promise<void>} answer
 */
export function shipmentCard({ names }, { shipment, sender, time, until, documents, lines, containers }, answer) {
  const receiveAll = trying(() => answer('receive', { shipment }, 'receiving.received'));
  const receivePart = trying(async (form) => {
    const goods = namedGoods(lines, new FormData(form));
    // Without goods, the node would accept the whole shipment.
    if (goods.packs.length || goods.containers.length) await answer('receive', { shipment, ...goods }, 'receiving.receivedPart');
    else say(words('receiving.nothingNamed'), true);
  });
  const from = { sender: names.hospital(sender) };
  const refuse = sure(`refuse-${shipment}`, words('receiving.refuse'), words('receiving.refuseAsk', from), words('receiving.refuseSure'),
    trying(() => answer('receive', { shipment, accept: false }, 'receiving.refused')));
  const missing = sure(`missing-${shipment}`, words('receiving.missing'), words('receiving.missingAsk', from), words('receiving.missingSure'),
    trying(() => answer('missing', { shipment }, 'receiving.reported')));
  // Reporting a shipment as missing quarantines all its packs.
  const isReported = [...lines, ...containers.flatMap((each) => each.lines)].every((line) => line.quarantined_packs === line.packs);
  return stateful({ isPart: false }, ({ isPart }, update) => html`
    <section class="card shipment">
      <h3>${words('receiving.from', { sender: names.hospital(sender) })}</h3>
      <p class="soft">${words('receiving.sent', { day: stated(time), until: stated(until) })}
        ${documents.length ? words('receiving.documents', { documents: listed(documents) }) : omitted}</p>
      ${isReported ? html`<p class="reported"><strong>${words('receiving.allQuarantined')}</strong></p>` : omitted}
      <form id="part-${shipment}" @submit=${receivePart}>
        ${lines.length ? html`<ul class="lines">${lines.map((line, place) => goodsLine(line, isPart ? partOf(line, place) : omitted))}</ul>` : omitted}
        ${containers.map((container) => html`
          <div class="container">
            ${isPart && container.sscc ? tick('container', container.sscc, containerName(container)) : html`<b>${containerName(container)}</b>`}
            <ul class="lines">${container.lines.map((line) => goodsLine(line))}</ul>
          </div>`)}
      </form>
      <div class="row">
        ${isPart ? html`<button class="main some" form="part-${shipment}">${words('receiving.receivePart')}</button>`
    : html`<button class="${isReported ? '' : 'main'} all" @click=${receiveAll}>${words('receiving.receiveAll')}</button>`}
        <button class="choose" @click=${() => update({ isPart: !isPart })}>${words(isPart ? 'receiving.cancelPart' : 'receiving.onlyPart')}</button>
        ${isPart ? omitted : refuse}
        ${isPart || isReported ? omitted : missing}
      </div>
    </section>`);
}

/**
 * Tick or count a scanned pack or container on a shipment's card.
 * Return the key of the words that say what happened; null if the shipment has no such goods, or no more of them.
 * @param {HTMLElement} card
 * @param {Shipment} shipment
 * @param {Scan} scan
 */
export function tickScanned(card, { lines, containers }, { sscc, gtin, lot, serial }) {
  const fits = (/** @type {Line} */ line) => line.gtin === gtin && line.lot === (lot ?? line.lot);
  const place = lines.findIndex((line) => fits(line) && (serial ? line.serials?.includes(serial) : !line.serials));
  if (sscc ? !containers.some((each) => each.sscc === sscc) : place < 0) {
    if (containers.some((each) => each.lines.some(fits))) return 'receiving.scanContainer';
    return lines.some((line) => fits(line) && line.serials?.length === 0) ? 'receiving.tooMany' : null;
  }
  // Open the form for a part of the shipment, unless it is open.
  if (!card.querySelector('.some')) /** @type {HTMLElement} */ (card.querySelector('.choose')).click();
  const fields = [...card.querySelectorAll('input')].filter(({ name }) => name === (sscc ? 'container' : `line-${place}`));
  const box = fields.find(({ value }) => value === (sscc ?? serial));
  if (box?.checked) return 'receiving.scannedBefore';
  if (box) box.checked = true;
  else if (fields[0].valueAsNumber >= lines[place].packs) return null;
  else fields[0].stepUp();
  return 'receiving.scanned';
}
