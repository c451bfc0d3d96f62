// Finds the elements that may change the meaning of a resource, and that the pages do not understand.
import { HARMLESS_MODIFIER_VALUES, KNOWN_INTENTS, KNOWN_STATUSES, MODIFIERS, TYPES_WITH_KNOWN_STATUSES } from '../../js/summary_definition.js';
import { isComparator, unknownNames } from './elements.js';
import { codes, list, named, string, unique } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

/** @param {Fhir} resource */
function unknownCodes(resource) {
  const known = { status: KNOWN_STATUSES, clinicalStatus: KNOWN_STATUSES, verificationStatus: KNOWN_STATUSES, intent: KNOWN_INTENTS };
  return Object.entries(known).filter(([name, its]) => resource[name] && !codes(resource[name]).some((/** @type {string} */ code) => its.includes(code)))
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
  ...MODIFIERS.filter((name) => !HARMLESS_MODIFIER_VALUES.includes(resource[name])).flatMap((name) => unknownNames(name, resource[name])),
  ...unknownNames('doNotPerform', list(resource.doNotPerform).filter((each) => typeof each !== 'boolean')),
  ...TYPES_WITH_KNOWN_STATUSES.includes(string(resource.resourceType)) ? unknownCodes(resource) : [],
]);
