// Finds a sender's own marks of confidentiality in an open record. The ledger has no label for a local code.
// The places are those of node/formats/analysis/classification.py and node/formats/hl7v2/parser.py.
import { resourceShown } from '../../js/fhir_xml.js';
import { decoded } from '../../js/note_text.js';
import { entriesOf } from '../summary/contents.js';
import { isMessage } from '../summary/derived.js';
import { list, string } from '../summary/entries.js';

/** Most letters say that their confidentiality is normal, which is a label too. */
export const ORDINARY = ['U', 'L', 'M', 'N'];
const ORDINARY_MARKS = ['', ...ORDINARY, 'UC', 'NORMAL', 'UNRESTRICTED'];
// Those of HL7's own codes that restrict a record are labels on the ledger.
const OF_HL7 = /^http:\/\/(terminology\.hl7\.org|hl7\.org\/fhir)\//;
const OF_META = /^(_.*|id|extension|versionId|lastUpdated|source|profile|security|tag|fhir_comments)$/;
/** @type {Record<string, number[]>} MSH counts its first delimiter as a field, so these are MSH-26 to MSH-28. */
const FIELDS = { TXA: [18], ORC: [28], ARV: [4], MSH: [25, 26, 27] };

/** @type {(text: string) => string[]} */
function marksOfMessage(text) {
  const [field, component, repetition] = text.slice(3, 6);
  return text.split(/[\r\n]+/).map((line) => line.split(field))
    .flatMap((fields) => list(FIELDS[fields[0]]).flatMap((place) => fields[place]?.split(repetition) ?? []))
    .map((value) => value.split(component)[0]);
}

/** @type {(element: any) => string[]} An unknown element in `meta` may be a misspelt label. */
function marksOfElement({ resourceType, meta, securityLabel, confidentiality, url, valueCoding }) {
  const labels = [
    ...list(meta?.security),
    ...(resourceType === 'DocumentReference' ? list(securityLabel).flatMap((concept) => concept?.coding ?? concept) : []),
    ...(resourceType === 'Composition' ? [{ code: confidentiality }] : []),
    ...(string(url).endsWith('/extension-inline-sec-label') ? [valueCoding] : []),
  ];
  const local = labels.filter((label) => label && !OF_HL7.test(string(label.system))).map(({ code, display, text }) => String(code || display || text || ''));
  return [...local, ...Object.keys(meta ?? {}).filter((name) => !OF_META.test(name))];
}

/** @type {(value: any) => any[]} */
const objectsIn = (value) => (value && typeof value === 'object' ? [value, ...Object.values(value).flatMap(objectsIn)] : []);

/** @type {(content: Uint8Array) => string[]} */
function marksOf(content) {
  const resource = resourceShown(content);
  if (resource) {
    const inner = entriesOf([{ record: '', hospital: '', resource }], new Date().toISOString()).map((entry) => entry.resource);
    return [...new Set([resource, ...inner])].flatMap(objectsIn).flatMap(marksOfElement);
  }
  const text = decoded(content).trimStart();
  return isMessage(/** @type {any} */ ({ text })) ? marksOfMessage(text) : [];
}

/** @type {(content: Uint8Array) => boolean} Only its hospital knows what a local code means, so each counts. */
export const isMarkedBySender = (content) => marksOf(content).some((mark) => !ORDINARY_MARKS.includes(mark.trim().toUpperCase()));
