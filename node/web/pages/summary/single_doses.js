// A single dose that was due some time ago. Its order often stays active, and says nothing of its giving.
// node/formats/summary/single_doses.py has the same rules.
import { OPEN_ENDED_PATTERN, SINGLE_DOSE_DAYS, SINGLE_DOSE_NAMES } from '../../js/summary_definition.js';
import { dated, yearsOld } from './dates.js';
import { dosagesIn } from './dosage.js';
import { list, numeric, string } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

const OPEN_ENDED = new RegExp(OPEN_ENDED_PATTERN, 'i');

/** @param {Fhir} dosage */
function isOnce({ timing, text }) {
  const { code, event, repeat } = timing;
  const counts = [...list(repeat?.count), ...list(repeat?.countMax)];
  if (list(event).length > 1 || [...counts, ...list(repeat?.frequency)].some((each) => numeric(each) !== 1)) return false;
  const names = [code?.text, ...list(code?.coding).flatMap((each) => [each?.code, each?.display])].map(string).filter(Boolean);
  if (names.length) return names.some((each) => SINGLE_DOSE_NAMES.includes(each.toLowerCase()));
  // Beside a schedule, a count may be meant for each day, and an event as the start.
  if (counts.length) return !repeat.period && !repeat.dayOfWeek;
  return list(event).length > 0 && !repeat && !text;
}

/** @param {Fhir} dosage */
function isOpenEnded(dosage) {
  const directions = [dosage.text, dosage.patientInstruction, ...list(dosage.additionalInstruction).map((each) => each?.text)];
  return Boolean(dosage.asNeededBoolean || dosage.asNeededCodeableConcept) || OPEN_ENDED.test(directions.map(string).join(' '));
}

/**
 * Whether a medicine has one dose, which was due more than `SINGLE_DOSE_DAYS` ago.
 * @param {Fhir} resource
 * @param {string} now
 */
export function isPastSingleDose(resource, now) {
  const [dosage, ...others] = dosagesIn(resource);
  const hasRefills = resource.dispenseRequest?.numberOfRepeatsAllowed > 0;
  if (!dosage?.timing || others.length || hasRefills || resource.status === 'on-hold') return false;
  const bounds = dosage.timing.repeat?.boundsPeriod;
  const { effectivePeriod, effectiveDateTime, authoredOn } = resource;
  const times = [bounds?.end, ...list(dosage.timing.event), bounds?.start, effectivePeriod?.end, effectiveDateTime, effectivePeriod?.start, authoredOn];
  const due = dated(times.map(string).find(Boolean) ?? '', now);
  return yearsOld(due, now) * 365.25 > SINGLE_DOSE_DAYS && isOnce(dosage) && !isOpenEnded(dosage);
}
