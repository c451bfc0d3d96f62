// The entries of records: each resource, also those in a Bundle or in an attachment. Summary and lists both start here.
import { fromBase64 } from '../../js/bytes.js';
import { attachmentsOf } from '../../js/fhir.js';
import { resourceShown } from '../../js/fhir_xml.js';
import { withOutdatedNotes } from './cancellations.js';
import { dated } from './dates.js';
import { dosageOf } from './dosage.js';
import { list, momentOf, string, unique } from './entries.js';
import { unknownModifiers } from './modifiers.js';
import { asUnnamed } from './unnamed.js';

/** @typedef {import('./elements.js').Fhir} Fhir */
/**
 * @typedef {object} OpenRecord
 * @property {string} record
 * @property {string} hospital
 * @property {Fhir | null} resource Null for a file that is neither FHIR nor CDA.
 * @property {string[]} [versions] The ids of all its versions.
 * @property {string} [text] The content of a file of plain text.
 * @property {import('../../js/file_details.js').FileDetails} [details] Of a file that is neither FHIR, CDA nor HL7 v2.
 * @property {string[]} [unconverted] The FHIR types of a document's facts that did not all become records. Unknown if it was not converted.
 * @property {boolean} [isOutdated] A later message has corrected one of its results.
 * @property {string} [outdatedNote] Says so in words. `entriesOf` adds it.
 * @property {boolean} [isPartial] Other records of its category are not open, so nothing can be counted.
 * @property {boolean} [lacksCurrent] Some of those may be current, so no lists can be compared.
 * @property {string} [visitCancellation] Only the summary adds it, in cancellations.js.
 */
/**
 * `modifiers` are unknown elements that may change the whole meaning. `unknown` also has those of the dosage.
 * unnamed.js adds `unnamed` and `narrative`.
 * @typedef {OpenRecord & import('./dates.js').Dated & {resource: Fhir, fullUrl: string, type: string, now: string, modifiers: string[], unknown: string[], unnamed?: string, narrative?: string}} Entry
 */

const DEPTH_MAX = 4;
const FACTS = /^(AllergyIntolerance|Condition|Flag|Immunization|Medication\w+|Observation|Procedure)$/;

/** @param {{base64: string, type: string}} attachment */
export function attachedResource({ base64, type }) {
  if (!/xml|json|cda|octet-stream/i.test(type)) return null;
  try {
    return resourceShown(fromBase64(base64));
  } catch {
    return null; // It is not base64, and counts as a document that is not summarised.
  }
}

/**
 * The entries that a list or a letter holds in itself. They may refer to each other.
 * @param {Fhir} resource
 * @returns {Fhir[]}
 */
function containedEntries({ resourceType, status, contained, entry }) {
  if (!['List', 'Composition'].includes(resourceType) || status === 'retired') return [];
  const deleted = list(entry).filter((each) => each?.deleted === true).map(({ item }) => item?.reference);
  const isFact = (/** @type {Fhir} */ each) => FACTS.test(string(each?.resourceType));
  const others = list(contained).filter((each) => !isFact(each));
  return list(contained).filter((each) => isFact(each) && !deleted.includes(`#${each.id}`)).map((each) => ({ contained: others, ...each }));
}

/**
 * @param {Fhir} resource
 * @param {string} fullUrl
 * @param {string[]} inherited The unknown modifiers of what contains the resource.
 * @returns {{resource: Fhir, fullUrl: string, modifiers: string[]}[]}
 */
function resourcesIn(resource, fullUrl, inherited, depth = 0) {
  const bundled = resource.resourceType === 'Bundle' && depth < DEPTH_MAX ? list(resource.entry).filter((each) => string(each?.resource?.resourceType)) : [];
  const modifiers = unique([...inherited, ...unknownModifiers(bundled.length ? { ...resource, entry: null } : resource)]);
  if (bundled.length) {
    return bundled.flatMap((each) => resourcesIn(each.resource, string(each.fullUrl), [...modifiers, ...unknownModifiers({ ...each, resource: null })], depth + 1));
  }
  const isStanding = ![resource.status, resource.docStatus].some((status) => ['entered-in-error', 'superseded'].includes(status));
  const attached = isStanding && depth < DEPTH_MAX ? attachmentsOf(resource).map(attachedResource).filter(Boolean) : [];
  const listed = isStanding && depth < DEPTH_MAX ? containedEntries(resource) : [];
  return [{ resource, fullUrl, modifiers }, ...[...attached, ...listed].flatMap((each) => resourcesIn(each, '', modifiers, depth + 1))];
}

// A record without a resource gives one entry, whose `type` is ''.
/**
 * @param {OpenRecord[]} records
 * @param {string} now
 * @returns {Entry[]}
 */
export const entriesOf = (records, now) => withOutdatedNotes(records.flatMap((record) => resourcesIn(record.resource ?? {}, '', []).map((found, place) => ({
  ...record, ...found, ...asUnnamed(found.resource, `${record.record} ${place}`), type: string(found.resource.resourceType), now, ...dated(record.details?.date || momentOf(found.resource), now),
  unknown: unique([...found.modifiers, ...dosageOf(found.resource, now).unknown]),
}))));
