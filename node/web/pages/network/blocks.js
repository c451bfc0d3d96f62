// All blocks, for the operator: #blocks, or #blocks/HEIGHT for those before one. And the search for a block or a transaction.
import { Trouble } from '../../js/errors.js';
import { get } from '../../js/node.js';
import { words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { doing } from '../view.js';
import { blockList } from './block_list.js';

const AT_ONCE = 20;
// A transaction's short number has 12 characters, which may all be digits.
const HEIGHT = /^\d{1,11}$/;

/**
 * Return the page and the argument for what somebody has typed: "1,204", "Block 7", or how a transaction's number begins.
 * @param {any} me
 * @param {string} typed
 */
export async function placeOf(me, typed) {
  const text = typed.toLowerCase().replace(/block|[\s.,'’#…]/g, '');
  if (HEIGHT.test(text)) return ['block', String(Number(text))];
  if (!/^[0-9a-f]{6,64}$/.test(text)) throw new Trouble('lookup.malformed', 'neither a block nor a transaction');
  const found = await get(me, `/v1/resolve/${text}`);
  const matches = found.pending ?? found.matches;
  if (matches.length > 1) throw new Trouble('lookup.ambiguous', 'several transactions begin like this');
  return ['transaction', matches[0] ?? text];
}

/** @param {any} here */
export function searchForm({ me, go }) {
  const find = doing(async (/** @type {any} */ { elements }) => go(...await placeOf(me, elements.text.value)));
  return html`<form class="row net-search" role="search" @submit=${find}>
    <input type="search" name="text" required autocomplete="off" aria-label=${words('blocks.search')} placeholder=${words('blocks.search')}>
    <button>${words('blocks.find')}</button></form>`;
}

/** @param {any} here */
export async function show(here) {
  const { me, names, argument } = here;
  const { blocks } = await get(me, '/v1/blocks', { before: HEIGHT.test(argument) ? argument : null, limit: AT_ONCE });
  const oldest = blocks[AT_ONCE - 1]?.height;
  return html`<div class="net"><div class="row spread"><h1>${words('page.blocks')}</h1>${searchForm(here)}</div>
    <section class="card">${blockList(blocks, names, (height) => `#block/${height}`)}</section>
    ${oldest > 1 ? html`<p><a class="button" id="older" href="#blocks/${oldest}">${words('blocks.older')}</a></p>` : omitted}</div>`;
}
