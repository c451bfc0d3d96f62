// A single dose that was due some time ago. Its order often stays active, and says nothing of its giving.
// node/formats/summary/single_doses.py has the same rules.
import { OPEN_ENDED_PATTERN, SINGLE_DOSE_DAYS, SINGLE_DOSE_NAMES } from '../../js/summary_definition.js';
import { dated, yearsOld } from './dates.js';
import { dosagesIn } from './dosage.js';
import { hasCode, list, numeric, string } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

const OPEN_ENDED = new RegExp(OPEN_ENDED_PATTERN, 'i');

/** @param {Fhir} dosage */
function isOnce({ timing }) {
  const { code, event, repeat } = timing;
  const counts = [...list(repeat?.count), ...list(repeat?.countMax)];
  if (list(event).length > 1 || [...counts, ...list(repeat?.frequency)].some((each) => numeric(each) !== 1)) return false;
  // Beside a schedule, "once" or a count may be meant for each day.
  if (repeat?.period || repeat?.dayOfWeek || repeat?.boundsDuration) return false;
  const names = [code?.text, ...list(code?.coding).flatMap((each) => [each?.code, each?.display])].map(string).filter(Boolean);
  if (names.length) return names.some((each) => SINGLE_DOSE_NAMES.includes(each.toLowerCase()));
  return counts.length > 0 && !repeat.when && !repeat.timeOfDay;
}

/** @param {Fhir} resource */
function isLongTerm({ dispenseRequest, courseOfTherapyType }) {
  const supply = dispenseRequest?.expectedSupplyDuration;
  const hasSupply = Boolean(supply) && (numeric(supply.value) !== 1 || supply.code !== 'd');
  return dispenseRequest?.numberOfRepeatsAllowed > 0 || hasSupply || hasCode(courseOfTherapyType, 'continuous');
}

/**
 * @param {Fhir} resource
 * @param {Fhir} dosage
 */
function isOpenEnded({ note, medicationCodeableConcept: product, medicationReference }, dosage) {
  const withText = [dosage, ...list(dosage.additionalInstruction), dosage.timing.code, ...list(note), product];
  const withDisplay = [...list(product?.coding), medicationReference];
  const texts = [dosage.patientInstruction, ...withText.map((each) => each?.text), ...withDisplay.map((each) => each?.display)];
  return Boolean(dosage.asNeededBoolean || dosage.asNeededCodeableConcept) || OPEN_ENDED.test(texts.map(string).join(' '));
}

/**
 * Whether a medicine has one dose, which was due more than `SINGLE_DOSE_DAYS` ago.
 * @param {Fhir} resource
 * @param {string} now
 */
export function isPastSingleDose(resource, now) {
  const [dosage, ...others] = dosagesIn(resource);
  if (!dosage?.timing || others.length || isLongTerm(resource) || resource.status === 'on-hold') return false;
  const bounds = dosage.timing.repeat?.boundsPeriod;
  const { effectivePeriod, effectiveDateTime, authoredOn } = resource;
  const times = [bounds?.end, ...list(dosage.timing.event), bounds?.start, effectivePeriod?.end, effectiveDateTime, effectivePeriod?.start, authoredOn];
  const due = dated(times.map(string).find(Boolean) ?? '', now);
  return yearsOld(due, now) * 365.25 > SINGLE_DOSE_DAYS && isOnce(dosage) && !isOpenEnded(resource, dosage);
}
