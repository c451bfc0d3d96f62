// What a reader sees of a letter, whether it came as C-CDA, HL7 v2, FHIR or a file. Nothing here draws.
//
// A letter has a head, warnings, and parts in the sender's order. A part is a heading, a text, a file, or a remark of ours.
// * The head names the patient whom the letter itself names, so that a misfiled letter does not pass for this patient's.
// * The warnings come from the record, so they are the same wherever the letter is opened.
// * A withdrawn letter has no parts: it may be about somebody else.
// * A part that cannot be shown leaves a remark in its place. A section without text is not an empty section.
import { readMessage } from '../../js/hl7_text.js';
import { readLayout } from '../../js/markup.js';
import { blocksOfFile } from '../../js/note_text.js';
import { words } from '../../words/words.js';
import { attachedResource } from '../summary/contents.js';
import { excerptOf, isDisputed, isImageStudy, isMessage } from '../summary/derived.js';
import { alsoSentWords, isWithdrawn, list, momentOf, named, personName, statusWords, string, unique } from '../summary/entries.js';
import { withAddendumMark, written } from '../summary/notes.js';

/** @typedef {import('../summary/contents.js').Entry} Entry */
/** @typedef {import('../summary/elements.js').Fhir} Fhir */
/** @typedef {import('../record_facts.js').Find} Find */
/** @typedef {import('../../js/markup.js').Layout} Layout */
/**
 * @typedef {object} Part It has one of these, and a heading also has its `level`.
 * @property {string} [heading]
 * @property {number} [level]
 * @property {Layout[]} [text]
 * @property {Entry} [facts] An entry of a section that has no text.
 * @property {{ base64: string, type: string, title: string }} [attachment] A file that is no text.
 * @property {true} [isOwnFile] The record itself is such a file.
 * @property {true} [isImages] The record describes the images in its original.
 * @property {string} [remark]
 */
/** @typedef {{ title: string, moment: string, patient: { name: string, born: string }, authors: string[], warnings: string[], parts: Part[] }} Letter */

const DEPTH_MAX = 8;
const USUAL_STATUSES = ['', 'final', 'current'];

/** @type {(first: Entry) => boolean} Whether a record, by its first entry, is read as a letter. A report with results is read as these. */
export const isLetter = ({ type, resource }) => ['', 'Composition', 'DocumentReference', 'Binary'].includes(type)
  || (type === 'DiagnosticReport' && list(resource.presentedForm).length > 0 && !list(resource.result).length);

/** @type {(resource: Fhir) => Fhir[]} */
const filesOf = (resource) => (resource.resourceType === 'Binary' ? [resource]
  : [...list(resource.presentedForm), ...list(resource.content).map((each) => each?.attachment)].filter(Boolean));

/** @type {(file: Fhir) => Part[]} */
function fileParts({ data, contentType, title }) {
  const attachment = { base64: string(data), type: string(contentType) || 'application/octet-stream', title: string(title) };
  if (!attachment.base64) return [{ remark: words('letter.noFile') }];
  const text = blocksOfFile(attachment.base64, string(contentType), readLayout);
  if (text.length) return [{ text }];
  // An attached letter is an entry of its own, and follows.
  const inner = attachedResource(attachment);
  const first = inner?.resourceType === 'Bundle' ? list(inner.entry)[0]?.resource : inner;
  return ['Composition', 'DocumentReference'].includes(first?.resourceType) ? [] : [{ attachment }];
}

/** @type {(holder: Fhir, level: number, entryAt: (reference: Fhir) => Entry | undefined) => Part[]} */
function sectionParts(holder, level, entryAt) {
  return list(holder.section).filter(Boolean).flatMap((section) => {
    const heading = string(section.title) || named(section.code);
    const text = readLayout(string(section.text?.div));
    const entries = list(section.entry).map(entryAt).map((facts) => (facts ? { facts } : { remark: words('letter.noEntry') }));
    const inner = level < DEPTH_MAX ? sectionParts(section, level + 1, entryAt) : list(section.section).slice(0, 1).map(() => ({ remark: words('letter.more') }));
    const own = text.length ? [{ text }] : entries;
    const absence = unique([words('letter.noText'), named(section.emptyReason)]).join(' ');
    return [...heading ? [{ heading, level }] : [], ...own, ...own.length || inner.length ? [] : [{ remark: absence }], ...inner];
  });
}

/** @type {(entry: Entry, title: string, entryAt: (reference: Fhir) => Entry | undefined) => Part[]} */
function partsOf({ resource }, title, entryAt) {
  if (isImageStudy({ resource })) return [{ isImages: true }];
  const body = [...sectionParts(resource, 1, entryAt), ...filesOf(resource).flatMap(fileParts)];
  // A generated narrative only repeats the resource.
  const narrative = body.length && resource.text?.status === 'generated' ? [] : readLayout(string(resource.text?.div));
  const stated = unique([resource.description, resource.conclusion].map(string)).filter((each) => !title.includes(each) && !isDisputed(/** @type {Entry} */ ({ resource })));
  const text = [...stated, ...list(resource.conclusionCode).map(named).filter(Boolean), ...narrative];
  return [...text.length ? [{ text }] : [], ...body];
}

/** @type {(entries: Entry[], letters: Entry[]) => string[]} */
function warningsOf(entries, letters) {
  return unique([
    ...letters.flatMap(({ resource }) => [resource.status, resource.docStatus].map(string)).filter((each) => !USUAL_STATUSES.includes(each)).map(statusWords),
    ...letters.filter(isDisputed).map(({ resource }) => string(resource.description)),
    ...letters.map(({ outdatedNote }) => outdatedNote),
    letters.some(({ isFuture }) => isFuture) && words('chart.future'),
    letters.some(({ details }) => details?.hasFailed) && words('chart.noFileDetails'),
    entries.some(({ unknown }) => unknown.length) && words('whole.notUnderstood'),
  ]);
}

/** @type {(entry: Entry) => string} */
const titleOf = (entry) => (string(entry.resource.title) ? withAddendumMark(string(entry.resource.title), entry.resource) : written(entry).title);

/** @type {(letters: Entry[], find: Find) => Pick<Letter, 'patient' | 'authors'>} */
function peopleOf(letters, find) {
  const nameOf = (/** @type {Entry} */ entry, /** @type {Fhir} */ reference) => string(reference?.display) || personName(find(entry, reference));
  const patients = letters.map((entry) => {
    const { letterhead, subject } = entry.resource;
    return { name: string(letterhead?.name) || nameOf(entry, subject), born: string(letterhead?.born ?? find(entry, subject)?.birthDate) };
  });
  const authors = letters.flatMap((entry) => {
    const { letterhead, author, performer } = entry.resource;
    return [...list(letterhead?.authors).map(string), ...[author, performer].flatMap(list).map((each) => nameOf(entry, each))];
  });
  // The innermost letter is the one that is read.
  return { patient: patients.findLast(({ name }) => name) ?? { name: '', born: '' }, authors: unique(authors) };
}

/** @type {(entry: Entry, find: Find) => Letter} A record that is neither FHIR nor CDA. */
function plainLetter(entry, find) {
  const message = isMessage(entry) && readMessage(entry.text ?? '');
  if (message) {
    const letter = readLetter([{ ...entry, text: '', type: 'DocumentReference', resource: message.resource }], find);
    return { ...letter, parts: [...letter.parts, ...message.hasMore ? [{ remark: words('letter.more') }] : []] };
  }
  /** @type {Part} */
  const content = entry.text ? { text: [entry.text] } : { isOwnFile: true };
  return {
    title: titleOf(entry), moment: entry.details?.date ?? '', ...peopleOf([], find), warnings: warningsOf([entry], [entry]),
    parts: [isMessage(entry) ? { remark: words('letter.onlyData') } : content],
  };
}

/**
 * @param {Entry[]} entries All that one record has.
 * @param {Find} find
 * @returns {Letter}
 */
export function readLetter(entries, find) {
  const [first] = entries;
  if (!first.type) return plainLetter(first, find);
  const letters = entries.filter((entry) => entry === first || isLetter(entry));
  const main = letters.find(({ type }) => type === 'Composition') ?? first;
  const title = titleOf(main);
  const entryAt = (/** @type {Fhir} */ reference) => {
    const resource = find(main, reference);
    return resource && { ...main, resource };
  };
  const parts = isWithdrawn(first) ? [] : letters.filter((entry) => !isWithdrawn(entry)).flatMap((entry) => partsOf(entry, title, entryAt));
  const remarks = [
    !parts.length && !isWithdrawn(first) && words('letter.noText'),
    excerptOf(first) && words('letter.excerpt'),
    alsoSentWords(letters.map(({ resource }) => resource)),
  ];
  return {
    title, moment: momentOf(main.resource) || momentOf(first.resource), ...peopleOf(letters, find), warnings: warningsOf(entries, letters),
    parts: [...parts, ...unique(remarks).map((remark) => ({ remark }))],
  };
}
