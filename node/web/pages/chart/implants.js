// The implants that hospitals have scanned for a patient. They are no records, so no line opens anything.
//
// The `status` of one is 'implanted', 'removed', or 'returned', which means that nobody has said whether it was
// returned or removed. `is_uncertain`: the recall may not concern this device. `level` is the recall's class.
import { stated, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { reasonsOf } from './annotations.js';

/**
 * @typedef {import('./annotations.js').Implant} Implant
 * @typedef {import('./annotations.js').Recalls} Recalls
 */

/** @param {Implant} implant A device that is only "returned" may still be in her. */
export const isAlarming = (implant) => implant.is_recalled && implant.status !== 'removed';

/** @param {Implant} implant */
function recallWords({ is_uncertain: isUncertain, level }) {
  if (isUncertain) return words('chart.implant.possibly');
  return level ? words('chart.implant.recalledClass', { level }) : words('chart.implant.recalled');
}

/** @param {Implant} implant */
function endWords({ status, removed_on: day }) {
  if (status === 'implanted') return '';
  return day ? words('chart.implant.removed', { day: stated(day) }) : words('chart.implant.returned');
}

/**
 * @param {any} names
 * @param {Implant} implant
 */
function line(names, implant) {
  const { product, serial, lot, recorded, hospital } = implant;
  const facts = [
    words(serial ? 'chart.implant.serial' : 'chart.implant.lot', { serial, lot }),
    words('chart.implant.scanned', { day: stated(recorded) }),
    names.hospital(hospital),
  ];
  const end = endWords(implant);
  const reasons = reasonsOf(implant).join(' ');
  return html`
    <li class="entry" data-mark=${isAlarming(implant) ? 'danger' : omitted}>
      <strong>${product}</strong>
      ${end ? html`<span class="mark ended">${end}</span>` : omitted}
      ${implant.is_recalled ? html`<span class="mark">${recallWords(implant)}</span>` : omitted}
      <span class="note">· ${facts.join(' · ')}</span>
      ${reasons && isAlarming(implant) ? html`<div class="stressed">${reasons}</div>` : omitted}
    </li>`;
}

/**
 * Recalled devices come first, and removed ones last.
 * @param {any} names
 * @param {Recalls} told
 */
export function scannedImplants(names, { implants = [] }) {
  if (!implants.length) return omitted;
  const rank = (/** @type {Implant} */ implant) => (isAlarming(implant) ? 0 : 1 + Number(implant.status !== 'implanted'));
  const sorted = [...implants].sort((one, other) => rank(one) - rank(other));
  return html`<ul class="entries" id="scanned-implants">${sorted.map((implant) => line(names, implant))}</ul>`;
}

/**
 * Every clinician reads the first sentence, so it reveals no exclusion.
 * @param {any} names
 * @param {Recalls} told
 */
export function implantGaps(names, { implants_unanswered: silent = [] }) {
  const hospitals = silent.length ? words('chart.implant.unanswered', { hospitals: names.hospitals(silent) }) : '';
  return html`<p class="note" id="implants-missing">${words('chart.implant.mayBeMissing')} ${hospitals}</p>`;
}
