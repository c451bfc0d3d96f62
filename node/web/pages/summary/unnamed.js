// Names an entry by its narrative if its code says nothing, as when an EHR codes each free text as "Unknown".
// node/formats/fhir/narrative_names.py has the same rule.
import { NAMED_BY, NARRATIVE_NAME_MAX, NO_NAME_PATTERN } from '../../js/summary_definition.js';
import { codings, list, narrativeOf, specificCodes, string } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

const NO_NAME = new RegExp(NO_NAME_PATTERN);
// With one of these, an entry says elsewhere what it is about.
const OTHER_NAMES = ['medicationReference', 'deviceName', 'component', 'hasMember', 'result'];
const ELEMENTS = new Map(Object.entries(NAMED_BY));

/** @param {Fhir} concept */
function namesSomething(concept) {
  const kinds = codings(concept).filter(({ code }) => code).map(({ display }) => string(display).toLowerCase());
  const names = [concept?.text, ...codings(concept).map(({ display }) => display)].map((each) => string(each).toLowerCase());
  return Boolean(string(concept)) || specificCodes(concept).length > 0 || names.some((each) => !kinds.includes(each) && !NO_NAME.test(each));
}

/**
 * What changes for an entry without a specific name. A short narrative becomes its name, and a longer one a note.
 * @param {Fhir} resource
 * @param {string} identity No other entry has it, so this one shares its line with none.
 * @returns {{resource?: Fhir, unnamed?: string, narrative?: string}}
 */
export function asUnnamed(resource, identity) {
  const element = ELEMENTS.get(resource.resourceType);
  if (!element || OTHER_NAMES.some((name) => list(resource[name]).length > 0)) return {};
  if ([...list(resource[element]), ...list(resource.reaction).map((each) => each?.substance)].some(namesSomething)) return {};
  const narrative = resource.text?.status === 'empty' ? '' : narrativeOf(resource);
  if (!narrative || narrative.length > NARRATIVE_NAME_MAX) return { unnamed: identity, narrative };
  return { unnamed: identity, resource: { ...resource, [element]: { ...resource[element], text: narrative } } };
}
