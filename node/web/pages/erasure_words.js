// The certificate of an erasure, in words: what each hospital has confirmed on the ledger.
import { get, getAll } from '../js/node.js';
import { day, hasWords, number, words } from '../words/words.js';
import { html, omitted } from './template.js';

/**
 * @param {any} here
 * @param {string} record
 */
async function ofRecord({ me, names, offers }, record) {
  const { status, holders, never_answered: gone } = await get(me, `/v1/records/${record}/erasure`);
  if (status === 'not-requested') return [html`<li data-erasure="open">${words('erasure.notErased')}</li>`];
  return holders.map((/** @type {any} */ { member, answer, destroyed, basis, until, transaction }) => {
    const law = hasWords(`erasure.basis.${basis}`) ? words(`erasure.basis.${basis}`) : basis;
    const state = answer ?? (gone.includes(member) ? 'gone' : 'waiting');
    return html`<li data-erasure=${state}>${words(`erasure.${state}`, { hospital: names.hospital(member), day: day(destroyed ?? until), law })}
      ${transaction && offers('receipt') ? html`<a class="to-receipt" href="#receipt/${transaction}">${words('seen.proof')}</a>` : omitted}</li>`;
  });
}

/**
 * @param {any} here
 * @param {import('../js/messages.js').Message} request
 */
async function ofFile({ me }, { patient, hospital }) {
  const records = (await getAll(me, '/v1/records', { patient }, 'records', 'before')).filter((each) => each.present_custodian === hospital);
  /** @type {string[]} */
  const states = records.map(({ erasure, holders }) =>
    (!erasure ? 'open' : !holders.length ? 'destroyed' : erasure === 'complete' ? 'retained' : 'waiting'));
  return ['destroyed', 'retained', 'waiting', 'open'].filter((state) => states.includes(state)).map((state) =>
    html`<li data-erasure=${state}>${words(`erasure.all.${state}`, { number: number(states.filter((each) => each === state).length) })}</li>`);
}

/**
 * @param {any} here
 * @param {import('../js/messages.js').Message} request
 */
export async function erasureInWords(here, request) {
  const lines = await (request.record ? ofRecord(here, request.record) : ofFile(here, request));
  return lines.length ? html`<div><h3>${words('erasure.title')}</h3><ul class="certificate">${lines}</ul></div>` : omitted;
}
