// What the counter must attend to: recalls with open tasks, a missing connection, and packs that the ledger lacks.
//
// A pack that was dispensed while the node was cut off is `unreported` until the ledger has it. It has a `refusal` if
// the ledger has then refused it. `incomplete`: stored data cannot be read, so recalls or patients may be missing.
// recalls.js explains the two forms of a recall.
import { hasWords, time, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { productName, someOf } from './goods.js';
import { classOf, openTasks, recallsOf } from './recalls.js';

/**
 * @typedef {{ serial: string | null, lot: string | null, given: string, refusal: string | null }} UnreportedPack
 * @typedef {{ connected: boolean, recalls: import('./recalls.js').Recall[], unreported: UnreportedPack[],
 *   entered?: import('./recalls.js').EnteredRecall[], undone?: import('./recalls.js').EnteredRecall[], incomplete?: boolean }} Notices
 */

const RECALLS_SHOWN_MAX = 3;

/** @param {import('./recalls.js').Recall} recall */
const recallNotice = (recall) => html`
  <li>
    <p><strong>${classOf(recall)}:</strong> ${productName(recall)}, ${words('goods.ofLot', { lot: recall.lot })}.
      ${recall.recalled_packs ? words('recalls.shelfOfLot', { count: recall.recalled_packs }) : omitted}</p>
    <a href="#recalls">${words('recalls.open', { count: openTasks(recall) })}</a>
  </li>`;

/** @param {import('./recalls.js').EnteredRecall} recall */
const enteredNotice = (recall) => html`
  <li>
    <p><strong>${classOf(recall)}:</strong> ${productName(recall)}, ${recall.all_lots ? words('recalls.allLots') : words('goods.ofLot', { lot: someOf(recall.lots) })}.</p>
    <a href="#recalls">${recall.byLot?.length || recall.undone ? words('recalls.open', { count: openTasks(recall) }) : words('recalls.checkShelf')}</a>
  </li>`;

/** @param {UnreportedPack} pack */
const refusedNotice = ({ serial, lot, given, refusal }) => html`
  <li><p>
    ${words('counter.refused', { pack: serial ?? words('goods.ofLot', { lot }), when: time(given) })}
    ${hasWords(`trouble.${refusal}`) ? words(`trouble.${refusal}`) : omitted}
  </p></li>`;

/** @param {Notices} notices */
export function noticeList(notices) {
  const { connected, unreported, incomplete } = notices;
  const open = recallsOf(notices).filter(openTasks).map((each) => ('lots' in each ? enteredNotice(each) : recallNotice(each)));
  const pending = unreported.filter(({ refusal }) => !refusal).length;
  const more = open.length - RECALLS_SHOWN_MAX;
  // Screen readers announce changes only in an element that was there before.
  return html`
    <div id="notices" role="status">
      ${connected && !incomplete && !open.length && !unreported.length ? omitted : html`
        <ul class="card alarm lines">
          ${connected ? omitted : html`<li id="cut-off"><strong>${words('counter.cutOff')}</strong></li>`}
          ${incomplete ? html`<li><strong>${words('recalls.incomplete')}</strong></li>` : omitted}
          ${open.slice(0, RECALLS_SHOWN_MAX)}
          ${more > 0 ? html`<li><a href="#recalls">${words('counter.moreRecalls', { count: more })}</a></li>` : omitted}
          ${pending ? html`<li id="pending">${words('counter.pending', { count: pending })}</li>` : omitted}
          ${unreported.filter(({ refusal }) => refusal).map(refusedNotice)}
        </ul>`}
    </div>`;
}
