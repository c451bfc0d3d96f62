// Rewrites a patient's records for one Bundle. Each hospital has its own name for her, and its own ids.
//
// * A resource gets its record's id. It refers to the Bundle's Patient, and to its own hospital's other entries.
// * Any other content, such as a letter or a whole FHIR document, becomes the attachment of a DocumentReference.
// * Labels are on the ledger, and not in the content. They go into `meta.security`, so that the next system keeps them.
//
// The result depends only on the arguments, so bundle.js can repeat it to check a file.
import { base64 } from './bytes.js';
import { list, resourceIn } from './fhir.js';

/** @typedef {Record<string, any>} Fhir */
/**
 * What the ledger's commitment does not cover.
 * @typedef {{ name?: string, type?: string, date?: string, categories?: string[], labels?: string[], isWithdrawn?: boolean }} About
 */
/** @typedef {{ record: string, content: Uint8Array, custodian: string, about: About }} Stored */

export const RECORD = 'urn:caretrace:record:';
const LOINC = 'http://loinc.org';
const CODE_SYSTEMS = 'http://terminology.hl7.org/CodeSystem/';
/** @type {Record<string, [string, string, string]>} The same as CATEGORIES in caretrace/protocol/codes.py. */
export const CATEGORY_CODINGS = {
  laboratory: [`${CODE_SYSTEMS}observation-category`, 'laboratory', 'laboratory results'],
  imaging: [LOINC, '18748-4', 'imaging studies'],
  medication: [LOINC, '10160-0', 'medicines'],
  condition: [LOINC, '11450-4', 'problems and diagnoses'],
  procedure: [LOINC, '47519-4', 'procedures'],
  immunization: [LOINC, '11369-6', 'immunizations'],
  allergy: [LOINC, '48765-2', 'allergies and intolerances'],
  'vital-signs': [`${CODE_SYSTEMS}observation-category`, 'vital-signs', 'vital signs'],
  note: [LOINC, '34109-9', 'clinical notes'],
  document: [LOINC, '60591-5', 'documents and summaries'],
  genetics: [LOINC, '51969-4', 'genetic analyses'],
  device: [LOINC, '46264-8', 'devices and implants'],
};
// These cannot stand among the entries: they are, or have, a Patient of their own, or name none.
const ATTACHED_TYPES = ['Binary', 'Bundle', 'Patient'];
// The elements in which a resource names its patient, and those in which it may also name others.
const SUBJECTS = ['subject', 'patient', 'beneficiary', 'candidate', 'individual', 'for'];
const PARTICIPANTS = ['actor', 'deliverTo', 'target', 'who', 'what'];
const TYPE_AND_ID = /(?:^|\/)([A-Z][A-Za-z]+\/[\w.-]+)(?:\/_history\/.*)?$/;
/** @type {[RegExp, string][]} By the first bytes, read as Latin-1. */
const MEDIA_TYPES = [
  [/^%PDF-/, 'application/pdf'], [/^\x89PNG/, 'image/png'], [/^\xff\xd8\xff/, 'image/jpeg'], [/^[^]{128}DICM/, 'application/dicom'],
  [/^\{\\rtf/, 'application/rtf'], [/^(MSH|FHS|BHS)\W/, 'x-application/hl7-v2+er7'],
  [/^(\xef\xbb\xbf)?\s*<(!doctype )?html/i, 'text/html'], [/^(\xef\xbb\xbf)?\s*</, 'application/xml'], [/^[\s\x20-\xff]+$/, 'text/plain'],
];

/** @type {(content: Uint8Array) => string} */
export function mediaTypeOf(content) {
  if (resourceIn(content)) return 'application/fhir+json';
  const beginning = String.fromCharCode(...content.slice(0, 512));
  return MEDIA_TYPES.find(([pattern]) => pattern.test(beginning))?.[1] ?? 'application/octet-stream';
}

/** @type {(reference: unknown) => string} */
const typeAndIdOf = (reference) => (typeof reference === 'string' && reference.match(TYPE_AND_ID)?.[1]) || '';

/** @type {(stored: Stored, resource: Fhir | null) => Fhir} */
function documentOf({ content, about }, resource) {
  const codings = list(about.categories).filter((each) => Object.hasOwn(CATEGORY_CODINGS, each))
    .map((each) => CATEGORY_CODINGS[each]).map(([system, code, display]) => ({ system, code, display }));
  const file = resource?.resourceType === 'Binary' && resource.data ? { contentType: resource.contentType, data: resource.data }
    : { contentType: about.type || mediaTypeOf(content), data: base64(content) };
  return {
    resourceType: 'DocumentReference', ...resource?.meta?.security && { meta: { security: resource.meta.security } },
    status: about.isWithdrawn ? 'entered-in-error' : 'current', subject: {},
    ...codings.length > 0 && { type: { coding: codings.slice(0, 1), ...about.name && { text: about.name } }, category: codings.map((each) => ({ coding: [each] })) },
    ...about.date && { context: { period: { start: about.date, end: about.date } } },
    content: [{ attachment: { ...file, ...about.name && { title: about.name } } }],
  };
}

/** @type {(resource: Fhir, labels: string[]) => Fhir} */
function withLabels(resource, labels) {
  const own = list(resource.meta?.security);
  const added = labels.filter((code) => !own.some((each) => each?.code === code))
    .map((code) => ({ system: `${CODE_SYSTEMS}v3-${code.length === 1 ? 'Confidentiality' : 'ActCode'}`, code }));
  return added.length ? { ...resource, meta: { ...resource.meta, security: [...own, ...added] } } : resource;
}

/**
 * A resource whose references lead to the Bundle's entries. A contained Patient that was its subject is left out.
 * @param {Fhir} resource
 * @param {string} patient
 * @param {(name: string) => string | undefined} findRecord
 * @returns {Fhir}
 */
function relinked(resource, patient, findRecord) {
  const hers = new Set(SUBJECTS.flatMap((name) => list(resource[name])).map((each) => each?.reference).filter(Boolean));
  /** @type {(value: any, name: string, depth: number) => any} */
  function rewrite(value, name, depth) {
    if (Array.isArray(value)) return value.map((each) => rewrite(each, name, depth));
    if (value === null || typeof value !== 'object') return value;
    const target = typeAndIdOf(value.reference);
    // The subject of a sample or a task may be a device or a place.
    const isSubject = SUBJECTS.includes(name) && depth === 1 && !target;
    const isHers = target.startsWith('Patient/') && ([...SUBJECTS, ...PARTICIPANTS].includes(name) || hers.has(value.reference));
    if (isSubject || isHers || (!target && hers.has(value.reference))) return { reference: patient };
    const record = target && findRecord(target);
    const parts = Object.fromEntries(Object.entries(value).map(([key, each]) => [key, rewrite(each, key, key === 'contained' ? 0 : depth + 1)]));
    return record ? { ...parts, reference: RECORD + record } : parts;
  }
  const { contained, ...rest } = rewrite(resource, '', 0);
  const others = list(contained).filter((each) => !(each?.resourceType === 'Patient' && hers.has(`#${each.id}`)));
  return { ...rest, ...others.length > 0 && { contained: others } };
}

/**
 * The resource of each record, by the record's id.
 * @param {string} patient The `fullUrl` of the Bundle's Patient.
 * @param {Stored[]} records
 * @returns {Map<string, Fhir>}
 */
export function portableResources(patient, records) {
  const read = records.map((stored) => ({ stored, resource: resourceIn(stored.content) }));
  /** @type {Map<string, string | undefined>} Two systems of one hospital may use the same id. Then nothing tells which record is meant. */
  const named = new Map();
  for (const { stored, resource } of read) {
    const name = `${stored.custodian} ${resource?.resourceType}/${resource?.id}`;
    named.set(name, named.has(name) ? undefined : stored.record);
  }
  return new Map(read.map(({ stored, resource }) => {
    const findRecord = (/** @type {string} */ name) => named.get(`${stored.custodian} ${name}`);
    const whole = resource && !ATTACHED_TYPES.includes(resource.resourceType) ? resource : documentOf(stored, resource);
    const { resourceType, ...rest } = withLabels(relinked(whole, patient, findRecord), list(stored.about.labels));
    return [stored.record, { resourceType, ...rest, id: stored.record }];
  }));
}
