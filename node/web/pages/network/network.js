// The network, live. Everybody who is signed in sees its members. Only the operator sees blocks, plots and votes.
import { get } from '../../js/node.js';
import { words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { searchForm } from './blocks.js';
import { overview } from './overview.js';
import { isOperator } from './proofs.js';

/** @param {import('./proofs.js').Here} here */
export async function show(here) {
  const { me, names } = here;
  const source = (/** @type {string} */ path) => get(me, path);
  const parts = await Promise.all([overview({ source, names, isOperator: isOperator(me) }), ...(isOperator(me) ? [
    import('./last_hour.js').then(({ lastHour }) => lastHour(source, names)), import('./duties.js').then(({ duties }) => duties(me, names)),
  ] : [])]);
  const tools = isOperator(me) ? html`<div class="row"><a href="#blocks">${words('page.blocks')}</a>${searchForm(here)}</div>` : omitted;
  return html`<div class="net-page"><section class="row spread net-top"><h1>${words('page.network')}</h1>${tools}</section>${parts}</div>`;
}
