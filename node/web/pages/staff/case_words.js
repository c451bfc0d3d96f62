// What the inbox and the page of one case both say about it.
//
// A look is an employee's (`account`) access to a patient, from the time `first` on. Its `reasons` say why it stands
// out. A case groups related looks. Its `kind` is 'employee' or 'many-patients' for one person's looks, and 'colleague'
// or 'many-people' for the looks at one patient. `count` is the number that stands out, and `usual` the others' median.
// `open` of its `total` looks have no verdict.
import { hasWords, number, stated, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { patientName } from './officer.js';

/**
 * @typedef {{ look: string, account: any, department: string, patient: any, first: string, reasons: string[],
 *   stays: import('../../js/timeline.js').Stay[], verdict: string | null, reason: string | null, acts: string[], kinds: string[],
 *   count: number, failed: number, is_told?: boolean }} Look
 * @typedef {{ case: string, kind: string, reasons: string[], people: number, patients: number, count: number | null,
 *   usual: number | null, due: string, total: number, open: number, looks: Look[] }} Case
 */

// The employee has looked at their own chart, or at that of somebody with the same address.
const GRAVE = ['oneself', 'address'];

/**
 * A name, with a smaller line below it.
 * @param {unknown} name
 * @param {unknown} [detail]
 */
export const named = (name, detail) => html`${name} ${detail ? html`<div class="soft">${detail}</div>` : omitted}`;

/** @param {Look} look */
export const personOf = ({ account }) => account.name || account.id;

/** @param {any} patient */
export const patientCell = (patient) => named(patient.name ?? patientName(patient),
  [patient.birth_date && stated(patient.birth_date), patient.number && words('officer.number', { number: patient.number })].filter(Boolean).join(' · '));

/** @param {Case} found */
export const whoOf = ({ people, looks: [first] }) => (people > 1 ? words('case.people', { count: number(people) }) : personOf(first));

/** @param {Case} found */
export const whomOf = ({ patients, looks: [first] }) =>
  (patients > 1 ? words('case.patients', { count: number(patients) }) : patientName(first.patient));

/** @param {string[]} reasons */
export const tags = (reasons) => reasons.map((reason) => html`<span class=${GRAVE.includes(reason) ? 'reason grave' : 'reason'}>${
  hasWords(`unusually.${reason}`) ? words(`unusually.${reason}`) : reason}</span> `);

/** @param {Case} found */
export function why({ kind, reasons, count, usual, people, patients }) {
  if (!count) return tags(reasons);
  // A look with a graver reason is counted here, and listed in its own case.
  const elsewhere = count - (kind === 'many-people' ? people : patients);
  return named(tags(reasons), [words(`why.${kind}`, { count: number(count), usual: number(usual) }),
    ...elsewhere > 0 ? [words('why.elsewhere', { count: number(elsewhere) })] : []].join(' '));
}

/**
 * The pages show the browser's times, and the node judges days and nights by the hospital's. Say so if they differ.
 * @param {string | null} zone
 */
export function otherZone(zone) {
  const [now, own] = [new Date(), Intl.DateTimeFormat().resolvedOptions().timeZone];
  const clock = (/** @type {string} */ timeZone) => now.toLocaleString('en', { timeZone });
  // A browser may not know a new zone.
  const differs = () => { try { return clock(zone ?? own) !== clock(own); } catch { return true; } };
  return differs() ? html`<p class="soft" id="other-zone">${words('officer.otherZone', { own, zone })}</p>` : omitted;
}
