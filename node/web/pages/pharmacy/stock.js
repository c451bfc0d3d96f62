// The pharmacy's stock by product and lot, the first to expire first.
import { get } from '../../js/node.js';
import { words } from '../../words/words.js';
import { html, omitted, stateful } from '../template.js';
import { framed } from './frame.js';
import { expiryDay, productName } from './goods.js';

/** @typedef {{ gtin: string, product?: import('./goods.js').Product, lot: string, expiry: string, packs: number, recalled_packs: number, quarantined_packs?: number }} Lot */

const SHOWN_MAX = 200;

/** @param {Lot} lot */
const line = (lot) => html`
  <li>
    <div>${productName(lot)}<small>${words('receiving.lot', { lot: lot.lot, day: expiryDay(lot.expiry) })}</small></div>
    ${Date.parse(lot.expiry) < Date.now() ? html`<span class="mark">${words('receiving.expired')}</span>` : omitted}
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
        <p class="soft">${words('stock.scope')}</p>
        ${found.length ? html`<ul id="stock" class="card lines">${found.slice(0, SHOWN_MAX).map(line)}</ul>` : html`<p class="none">${words('stock.none')}</p>`}
        ${found.length > SHOWN_MAX ? html`<p>${words('stock.more', { count: found.length - SHOWN_MAX })}</p>` : omitted}
      </div>`;
  }));
}
