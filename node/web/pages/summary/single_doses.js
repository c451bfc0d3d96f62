// An order for one dose. It says neither whether that was given, nor how long it acts.
// node/formats/summary/single_doses.py has the same rules.
import { SINGLE_DOSE_NAMES } from '../../js/summary_definition.js';
import { dosagesIn } from './dosage.js';
import { hasCode, list, numeric, string } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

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

/** @type {(resource: Fhir) => boolean} Whether a medicine has one dose, which is neither on hold nor kept ready for a need. */
export function isSingleDose(resource) {
  const [dosage, ...others] = dosagesIn(resource);
  if (!dosage?.timing || others.length || isLongTerm(resource) || resource.status === 'on-hold') return false;
  return isOnce(dosage) && !dosage.asNeededBoolean && !dosage.asNeededCodeableConcept;
}

/** @type {(entry: import('./contents.js').Entry) => string} When a single dose was due, or else ordered. */
export function dueDateOf({ resource, when }) {
  const [{ timing }] = dosagesIn(resource);
  return string(list(timing.event)[0]) || string(timing.repeat?.boundsPeriod?.start) || when;
}
