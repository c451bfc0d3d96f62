// Finds the elements that may change the meaning of a resource, and that the pages do not understand.
import { hasWords } from '../../words/words.js';
import { isComparator, unknownNames } from './elements.js';
import { codes, list, named, string, unique } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

const CLINICAL = /^(AllergyIntolerance|Condition|Medication(Request|Statement|Dispense|Administration)|Observation|DiagnosticReport|Procedure|Immunization)$/;
const INTENTS = ['proposal', 'plan', 'option', 'order', 'original-order', 'reflex-order', 'filler-order', 'instance-order'];
// `focus`: the result is about somebody else, such as a fetus. The last six are negations of FHIR before R4.
const MODIFIERS = ['implicitRules', 'focus', 'isSubpotent', 'notGiven', 'notDone', 'notPerformed', 'wasNotGiven', 'wasNotTaken', 'taken'];
// With these values, such an element negates nothing. 'y' is the "yes" of `taken`.
/** @type {unknown[]} */
const HARMLESS = [false, 'false', 'y'];

/** @param {Fhir} resource */
function unknownCodes(resource) {
  const isStatus = (/** @type {string} */ code) => code === 'confirmed' || hasWords(`status.${code}`);
  const isKnown = { status: isStatus, clinicalStatus: isStatus, verificationStatus: isStatus, intent: (/** @type {string} */ code) => INTENTS.includes(code) };
  return Object.entries(isKnown).filter(([name, knows]) => resource[name] && !codes(resource[name]).some(knows))
    .flatMap(([name]) => unknownNames(name, named(resource[name]) || resource[name]));
}

/**
 * Modifier extensions and comparators may be at any depth.
 * @param {Fhir} resource
 */
function unknownInside(resource) {
  const found = [];
  const values = [resource];
  for (const value of values) {
    for (const [name, inner] of Object.entries(value)) {
      if (name === 'modifierExtension' || (name === 'comparator' && inner && !isComparator(inner))) found.push(...unknownNames(name, inner));
      else if (inner && typeof inner === 'object') values.push(inner);
    }
  }
  return found;
}

/**
 * @param {Fhir} resource
 * @returns {string[]}
 */
export const unknownModifiers = (resource) => unique([
  ...unknownInside(resource),
  ...MODIFIERS.filter((name) => !HARMLESS.includes(resource[name])).flatMap((name) => unknownNames(name, resource[name])),
  ...unknownNames('doNotPerform', list(resource.doNotPerform).filter((each) => typeof each !== 'boolean')),
  ...CLINICAL.test(string(resource.resourceType)) ? unknownCodes(resource) : [],
]);
