// Reads what a custodian writes into the records that it derives from C-CDA and HL7 v2 (docs/rules/conversion.md).
//
// The original is the document or message, and its sender is the system that wrote it. A `ListMark` describes one of a
// sender's lists of medicines, allergies or diagnoses. Its `kind` is, for example, 'admission' or 'discharge'.
// `isRelisted`: the list that lacks an entry has another one for its product.
import { LOCAL_TIME_NOTE } from '../../js/summary_definition.js';
import { stated } from '../../words/words.js';
import { dated } from './dates.js';
import { codings, list, notesOf, string } from './entries.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./elements.js').Fhir} Fhir */
/** @typedef {import('./dates.js').Dated & { kind: string, isComplete: boolean, isRelisted: boolean, sender: string, hospital: string }} ListMark */

const LOCAL_TIME = new RegExp(LOCAL_TIME_NOTE);
// In the notes about a changed or disputed result (node/formats/conversion/changed_results.py).
const DAY_OF_REPORT = /(?<=^Replaces the earlier value .*, reported on |^Reported on )\d{4}-\d\d-\d\d/s;

/** @type {(resource: Fhir) => string[]} A custodian's own notes get the page's form of a date. */
export const shownNotesOf = (resource) => notesOf(resource).map((note) => (isDerived(resource) ? note.replace(DAY_OF_REPORT, stated) : note));

/** @type {(resource: Fhir) => string | undefined} */
export const localTimeOf = (resource) => notesOf(resource).map((note) => note.match(LOCAL_TIME)?.[1]).find(Boolean);

/** @type {(resource: Fhir) => string[]} */
export const clinicalNotesOf = (resource) => shownNotesOf(resource).filter((note) => !LOCAL_TIME.test(note));

/** @type {(holder: Fhir | undefined, name: string) => Fhir[]} */
export const extensionsOf = (holder, name) => list(holder?.extension).filter((each) => each?.url === `urn:caretrace:${name}`);

/** @type {(extension: Fhir, url: string) => Fhir} */
export const partOf = (extension, url) => list(extension.extension).find((each) => each?.url === url) ?? {};

/** @type {(all: Fhir[], name: string) => string} */
const codeIn = (all, name) => string(all.find((each) => each?.system === `urn:caretrace:${name}`)?.code);

/** @type {(resource: Fhir) => boolean} */
export const isDerived = (resource) => Boolean(codeIn(list(resource.meta?.tag), 'derived'));

/** @type {(resource: Fhir) => boolean} */
export const isFromMessage = (resource) => codeIn(list(resource.meta?.tag), 'derived') === 'hl7v2';

/** @type {(entry: { resource: Fhir }) => boolean} It describes a study in a DICOM file, which is its original. */
export const isImageStudy = ({ resource }) => codeIn(list(resource.meta?.tag), 'derived') === 'dicom';

/** @type {(entries: Entry[]) => (entry: Entry) => boolean} Such a file stands in a chart only by the descriptions of its studies. */
export function describedImageFiles(entries) {
  const originals = new Set(entries.filter(isImageStudy).map(originalOf));
  return ({ record, versions = [record] }) => versions.some((each) => originals.has(each));
}

/** @type {(entry: Entry) => string} A hospital may hold the documents of several senders. */
export const senderOf = ({ hospital, resource }) => `${hospital}\n${codeIn(list(resource.meta?.tag), 'sender')}`;

/** @type {(entry: Entry) => string} Which part of an original's text a record has, such as "medicines"; empty for all other records. */
export const excerptOf = ({ resource }) => codeIn(list(resource.category).flatMap(codings), 'excerpt');

/** @type {(entry: { resource: Fhir }) => string} The id of the record that an entry was derived from. */
export const originalOf = ({ resource }) => string(resource.meta?.source).replace('urn:caretrace:record:', '');

/** @type {(entry: Entry) => boolean} */
export const contradictsNarrative = ({ resource }) => extensionsOf(resource, 'contradiction').length > 0;

/** @type {(entry: Entry) => boolean} Its sender has stated another value too, and nothing shows which is right. */
export const isDisputed = ({ resource }) => extensionsOf(resource, 'disputed').length > 0;

/** @type {(entry: Entry) => number} The position of a diagnosis in its message. */
export const rankOf = ({ resource }) => Number([resource, resource.meta].flatMap((each) => extensionsOf(each, 'rank'))[0]?.valuePositiveInt) || Number.MAX_SAFE_INTEGER;

/** @type {(entry: Entry) => boolean} */
export const isMessage = ({ text = '' }) => /^(MSH|FHS|BHS)\W/.test(text);

/** @type {(entry: Entry) => boolean} Such a message is only the source of other records. */
export const isConvertedMessage = (entry) => isMessage(entry) && entry.unconverted?.length === 0;

/** @type {(entry: Entry) => string} When a prescription was stopped, held or released. */
export const statusChangeOf = ({ resource }) => string(partOf(extensionsOf(resource, 'status-changed')[0] ?? {}, 'date').valueDateTime);

/** @type {(entry: Entry, extensions: Fhir[]) => ListMark | undefined} */
const readMark = (entry, [extension]) => extension && {
  ...dated(string(partOf(extension, 'date').valueDateTime), entry.now),
  kind: string(partOf(extension, 'kind').valueCode),
  isComplete: partOf(extension, 'complete').valueBoolean === true,
  isRelisted: partOf(extension, 'relisted').valueBoolean === true,
  sender: senderOf(entry),
  hospital: entry.hospital,
};

/** @type {(entry: Entry) => ListMark | undefined} The list that first stated an entry in this form. */
export const firstListOf = (entry) => readMark(entry, extensionsOf(entry.resource.meta, 'list'));

/** @type {(entry: Entry) => ListMark | undefined} Its sender's first complete list without it. */
export const omissionOf = (entry) => readMark(entry, extensionsOf(entry.resource, 'omitted'));

/**
 * Return the newest complete list of each sender.
 * @param {Entry[]} entries The facts and narratives of one section.
 * @param {(list: ListMark, entry: Entry) => boolean} isWanted
 * @returns {Map<string, ListMark>}
 */
export function newestLists(entries, isWanted = () => true) {
  const withDate = entries.flatMap((entry) => {
    const first = firstListOf(entry);
    return [first?.isComplete && first, omissionOf(entry)].flatMap((mark) => (mark && !Number.isNaN(mark.at) && isWanted(mark, entry) ? [mark] : []));
  });
  // A document with a current and a discharge section is called a discharge list.
  withDate.sort((a, b) => a.at - b.at || a.kind.localeCompare(b.kind));
  return new Map(withDate.map((each) => [each.sender, each]));
}
