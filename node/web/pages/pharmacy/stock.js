// The pharmacy's stock by product and lot, the first to expire first.
import { get } from '../../js/node.js';
import { encodeSpreadsheet } from '../../js/spreadsheet.js';
import { words } from '../../words/words.js';
import { html, omitted, stateful } from '../template.js';
import { save } from '../view.js';
import { framed } from './frame.js';
import { expiryDay, productName } from './goods.js';

/** @typedef {{ gtin: string, product?: import('./goods.js').Product, lot: string, expiry: string, packs: number, recalled_packs: number, quarantined_packs?: number }} Lot */

const SHOWN_MAX = 200;

/** @param {Lot} lot */
const isExpired = (lot) => Date.parse(lot.expiry) < Date.now();

/** @param {Lot} lot */
const line = (lot) => html`
  <li>
    <div>${productName(lot)}<small>${words('receiving.lot', { lot: lot.lot, day: expiryDay(lot.expiry) })}</small></div>
    ${isExpired(lot) ? html`<span class="mark">${words('receiving.expired')}</span>` : omitted}
    ${lot.recalled_packs ? html`<span class="mark">${words('receiving.recalled', { count: lot.recalled_packs })}</span>` : omitted}
    ${lot.quarantined_packs ? html`<span class="mark">${words('receiving.quarantined', { count: lot.quarantined_packs })}</span>` : omitted}
    <b>${words('receiving.packs', { count: lot.packs })}</b>
  </li>`;

/**
 * @param {Lot} lot
 * @param {string} search
 */
function matches({ product, gtin, lot }, search) {
  const text = [product?.name, product?.strength, gtin, lot].join(' ').toLowerCase();
  return search.toLowerCase().split(' ').every((word) => text.includes(word));
}

/** @type {[title: string, cell: (lot: Lot) => unknown][]} */
const COLUMNS = [
  ['stock.product', (lot) => lot.product?.name],
  ['stock.strength', (lot) => lot.product?.strength],
  ['stock.gtin', (lot) => lot.gtin],
  ['goods.lot', (lot) => lot.lot],
  ['goods.expires', (lot) => lot.expiry.slice(0, 10)],
  ['stock.packs', (lot) => lot.packs],
  ['stock.expired', (lot) => (isExpired(lot) ? lot.packs : 0)],
  ['stock.recalled', (lot) => lot.recalled_packs],
  ['stock.quarantined', (lot) => lot.quarantined_packs ?? 0],
];

/** @param {Lot[]} lots all that the search has found, also those for which the page has no room */
function download(lots) {
  const titles = COLUMNS.map(([title]) => words(title));
  const rows = lots.map((lot) => COLUMNS.map(([, cell]) => cell(lot)));
  save(encodeSpreadsheet([titles, ...rows]), 'stock-list.csv', 'text/csv');
}

/** @param {import('./goods.js').Here} here */
export async function show(here) {
  /** @type {{ lots: Lot[] }} */
  const { lots } = await get(here.me, '/v1/counter/stock');
  return framed('stock', stateful({ search: '' }, ({ search }, update) => {
    const found = lots.filter((lot) => matches(lot, search));
    return html`
      <div class="stack">
        <label class="field">${words('stock.search')}
          <input id="stock-search" type="search" @input=${(/** @type {any} */ event) => update({ search: event.target.value })}>
        </label>
        <div class="row spread">
          <p class="soft">${words('stock.scope')}</p>
          ${found.length ? html`<button id="stock-download" class="plain" @click=${() => download(found)}>${words('stock.download')}</button>` : omitted}
        </div>
        ${found.length ? html`<ul id="stock" class="card lines">${found.slice(0, SHOWN_MAX).map(line)}</ul>` : html`<p class="none">${words('stock.none')}</p>`}
        ${found.length > SHOWN_MAX ? html`<p>${words('stock.more', { count: found.length - SHOWN_MAX })}</p>` : omitted}
      </div>`;
  }));
}
