// The network, live. Everybody who is signed in sees its members. Only the operator sees blocks, plots and votes.
import { get } from '../../js/node.js';
import { words } from '../../words/words.js';
import { html } from '../template.js';
import { overview } from './overview.js';
import { isOperator } from './proofs.js';

/** @param {import('./proofs.js').Here} here */
export async function show({ me, names }) {
  const source = (/** @type {string} */ path) => get(me, path);
  const parts = await Promise.all([overview({ source, names, isOperator: isOperator(me) }), ...(isOperator(me) ? [
    import('./last_hour.js').then(({ lastHour }) => lastHour(source, names)), import('./duties.js').then(({ duties }) => duties(me, names)),
  ] : [])]);
  return html`<div class="net-page"><h1>${words('page.network')}</h1>${parts}</div>`;
}
