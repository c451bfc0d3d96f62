// A patient's implants at this hospital, with the buttons that correct them.
//
// 'wrong-patient' and 'not-used' say that she never had the device. 'returned' means returned or removed: nobody has
// said which. `moved_here` is when an entry was moved from another patient. `possibly`: the recall may not concern this
// device. `is_out_of_stock`: it was not used, but it is too late to count it as stock again. A list `is_named` if the
// hospital may record this patient's name with her implants.
import { stated, time, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { productName } from './goods.js';

/**
 * @typedef {import('./goods.js').Here} Here
 * @typedef {object} Entry as `GET /v1/counter/implants` has it
 * @property {string} entry
 * @property {'implanted' | 'wrong-patient' | 'not-used' | 'removed' | 'returned'} status
 * @property {string} gtin
 * @property {string} lot
 * @property {string | null} serial
 * @property {import('./goods.js').Product | null} product
 * @property {string} recorded
 * @property {string | null} recorded_by
 * @property {string | null} moved_here
 * @property {boolean} recalled
 * @property {boolean} possibly
 * @property {number | null} level
 * @property {string | null} corrected
 * @property {string | null} corrected_by
 * @property {string | null} removed_on
 * @property {boolean} is_out_of_stock
 * @typedef {{ patient: string | null, is_named: boolean, entries: Entry[] }} List
 * @typedef {'wrong-patient' | 'not-used' | 'removed' | 'undo'} Action
 * @typedef {(action: Action, entry: Entry) => void} Correct
 */

/** @type {Action[]} */
const CORRECTIONS = ['wrong-patient', 'not-used', 'removed'];

/** @param {Entry} entry */
export const labelWords = ({ serial, lot }) => words(serial ? 'implant.serialAndLot' : 'implant.onlyLot', { serial, lot });

/**
 * @param {Here} here
 * @param {string} key
 * @param {string} moment
 * @param {string | null} did
 */
function deed({ me, names }, key, moment, did) {
  const colleague = did ? names.person(did).name : words('implant.byOperator');
  return words(key, { when: time(moment), who: did === me.did ? words('implant.byYou') : colleague });
}

/**
 * @param {Here} here
 * @param {Entry} entry
 */
export function originWords(here, { recorded, recorded_by: by, moved_here: moved }) {
  if (!moved) return deed(here, 'implant.recordedBy', recorded, by);
  return `${words('implant.recordedOn', { when: time(recorded) })} · ${deed(here, 'implant.movedHereBy', moved, by)}`;
}

/** @param {Entry} entry */
function tags({ status, removed_on: day, recalled, possibly, level }) {
  const recall = (possibly && 'implant.possibly') || (level ? 'implant.recalledClass' : 'implant.recalledTag');
  const wasHers = !['wrong-patient', 'not-used'].includes(status);
  return html`
    ${status === 'implanted' ? omitted : html`<span class="tag">${words(`implant.status.${status}`, { day: day && stated(day) })}</span>`}
    ${recalled && wasHers ? html`<span class="tag recalled">${words(recall, { level })}</span>` : omitted}`;
}

/**
 * @param {Here} here
 * @param {Entry} entry
 * @param {Correct} correct
 */
function line(here, entry, correct) {
  const { status, corrected } = entry;
  /** @type {Action[]} */
  const undo = corrected ? ['undo'] : [];
  const button = (/** @type {Action} */ action) => html`
    <button class=${action} aria-haspopup="dialog" @click=${() => correct(action, entry)}>${words(`implant.action.${action}`)}</button>`;
  return html`
    <li data-status=${status} class=${entry.recalled && status === 'implanted' ? 'recalled' : ''}>
      <div>
        ${productName(entry)} ${tags(entry)}
        <small>${labelWords(entry)}</small>
        <small>${originWords(here, entry)}</small>
        ${corrected ? html`<small>${deed(here, `implant.marked.${status}`, corrected, entry.corrected_by)}</small>` : omitted}
        ${entry.is_out_of_stock ? html`<small><b>${words('implant.outOfStock')}</b></small>` : omitted}
      </div>
      <span class="row">${(status === 'implanted' ? CORRECTIONS : undo).map(button)}</span>
    </li>`;
}

/** @param {Entry[]} entries */
const currentFirst = (entries) => [...entries].sort((one, other) => Number(one.status !== 'implanted') - Number(other.status !== 'implanted'));

/**
 * The list never says "none": the patient may hide entries from this reader.
 * @param {Here} here
 * @param {List} list
 * @param {Correct} correct
 */
export const implantList = (here, { entries }, correct) => html`
  <h2>${words('implant.listed', { hospital: here.names.hospital(here.me.member) })}</h2>
  ${entries.length ? html`<ol id="implant-list" class="card lines">${currentFirst(entries).map((entry) => line(here, entry, correct))}</ol>` : omitted}
  <p class="soft" id="more-implants">${words(entries.length ? 'implant.mayBeMore' : 'implant.nothingListed')}</p>`;

/**
 * No patient's list has these entries, so their author corrects them here.
 * @param {Here} here
 * @param {List} list
 * @param {Correct} correct
 */
export const unnamedList = (here, { entries }, correct) => html`
  <h2>${words('implant.unnamedList')}</h2>
  <p class="soft">${words('implant.unnamedWhose')}</p>
  <ol id="unnamed-list" class="card lines">${currentFirst(entries).map((entry) => line(here, entry, correct))}</ol>`;
