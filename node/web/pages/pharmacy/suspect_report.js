// The button beside a red verdict that tells the manufacturer and the regulators of a pack which may be a fake.
import { post } from '../../js/node.js';
import { words } from '../../words/words.js';
import { html, omitted, stateful } from '../template.js';
import { doing } from '../view.js';
import { why } from './goods.js';

/**
 * @typedef {{ gtin?: string, serial?: string | null, lot?: string | null, expiry?: string | null }} Code
 * @typedef {{ told: string[], silent: string[] }} Receipt
 */

/** @type {WeakMap<Code, HTMLElement>} A verdict is drawn again and again, and keeps its button with its result. */
const drawn = new WeakMap();

/**
 * @param {import('./goods.js').Here} here
 * @param {Code} verdict
 */
function newButton({ me, names }, { gtin, serial, lot, expiry }) {
  return stateful({ receipt: /** @type {Receipt | null} */ (null), failure: '' }, ({ receipt, failure }, update) => {
    const report = doing(() => post(me, '/v1/counter/suspect-packs', { gtin, serial, lot, expiry })
      .then((answer) => update({ receipt: answer, failure: '' }), (error) => update({ failure: why(error) })));
    const said = [
      failure,
      receipt?.told.length && words('suspect.told', { members: names.hospitals(receipt.told) }),
      receipt?.silent.length && words('suspect.silent', { members: names.hospitals(receipt.silent) }),
    ].filter(Boolean).join(' ');
    return html`<div class="row suspect">
      ${receipt ? omitted : html`<button id="report-suspect" @click=${report}>${words('suspect.report')}</button>`}
      <small id="suspect-said" role="status">${said || words('suspect.hint')}</small>
    </div>`;
  });
}

/**
 * @param {import('./goods.js').Here} here
 * @param {Code} verdict
 */
export function reportButton(here, verdict) {
  const button = drawn.get(verdict) ?? newButton(here, verdict);
  drawn.set(verdict, button);
  return button;
}
