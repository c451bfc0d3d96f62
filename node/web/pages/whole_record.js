// The records behind a line: a letter as a letter, and all else as facts in words. The source is under a fold.
// Only the original of a converted one is fetched, on demand.
//
// A `RecordFile` (record_list.js) has a patient's `listed` records, and `here.opened` the content of those that were
// read. The node converts a document or a message, the original, into one record for each fact (`isDerived`).
import { list, readable } from '../js/fhir.js';
import { resourceShown } from '../js/fhir_xml.js';
import { get } from '../js/node.js';
import { blocksOfFile, plainText, textOf } from '../js/note_text.js';
import { stated, words } from '../words/words.js';
import { showLetter } from './letter/paper.js';
import { isLetter, readLetter } from './letter/reading.js';
import { attachmentButton, attachmentButtons, drawBlocks, ownFileButton, saveRecord } from './narrative.js';
import { factsOf } from './record_facts.js';
import { entriesOf } from './summary/contents.js';
import { isDerived, isFromMessage, isMessage, originalOf } from './summary/derived.js';
import { finder, grouped, momentOf, unique } from './summary/entries.js';
import { ask, doing, h, present, rows, say, troubleWords } from './view.js';

/** @typedef {Record<string, any>} RecordFile The class of record_list.js, which has no types. */

const DEPTH_MAX = 24;
const CLINICIANS = ['physician', 'nurse', 'midwife', 'paramedic'];
/** @type {WeakMap<RecordFile, {count: number, byRecord: Map<string, import('./record_facts.js').Entry[]>, find: import('./record_facts.js').Find}>} */
const READ = new WeakMap();

/**
 * @param {Record<string, any>} holder
 * @param {number} depth
 * @returns {HTMLElement}
 */
function elementsOf(holder, depth) {
  /** @type {(name: string, value: any) => HTMLElement | string} */
  const shown = (name, value) => {
    if (value && typeof value === 'object') return depth < DEPTH_MAX ? elementsOf(value, depth + 1) : words('whole.inFile');
    if (name === 'data' && holder.contentType) return textOf(String(value), String(holder.contentType)) || words('whole.inFile');
    return name === 'div' ? plainText(String(value)) : String(value);
  };
  return h('dl', { class: 'elements' }, Object.entries(holder).filter(([, value]) => list(value).length).map(([name, values]) =>
    h('div', {}, h('dt', {}, name), list(values).map((value) => h('dd', {}, shown(name, value))))));
}

/**
 * @param {import('./record_facts.js').Fact[]} facts
 * @returns {HTMLElement}
 */
const factList = (facts) => h('dl', { class: 'record-facts' }, facts.map(({ label, texts, parts }) =>
  h('div', {}, h('dt', {}, label), texts.map((text) => h('dd', {}, typeof text === 'string' ? text : drawBlocks([text]))), parts.length > 0 && h('dd', {}, factList(parts)))));

/**
 * The entries of all open records. They are read again only after more records were opened.
 * @param {RecordFile} file
 */
function openEntries(file) {
  const { opened } = file;
  const known = READ.get(file);
  if (known && known.count === opened.length) return known;
  const all = entriesOf(file.contents(opened), new Date(Date.now()).toISOString());
  const read = { count: opened.length, byRecord: grouped(all, (/** @type {{ record: string }} */ { record }) => record), find: finder(all) };
  READ.set(file, read);
  return read;
}

/** @type {(file: RecordFile, record: string) => import('./record_facts.js').Entry[]} */
const entriesIn = (file, record) => openEntries(file).byRecord.get(record) ?? [];

/** @type {(file: RecordFile, record: string) => boolean} */
const hasLetter = (file, record) => entriesIn(file, record).slice(0, 1).some(isLetter);

/**
 * The facts of the entries in a record. A reference may lead to any record that is open.
 * @param {RecordFile} file
 * @param {string} record
 * @param {{ isPrinted?: boolean, entries?: import('./record_facts.js').Entry[] }} [options] Paper has no source under a fold.
 */
function inWords(file, record, { isPrinted = false, entries = entriesIn(file, record) } = {}) {
  const { find } = openEntries(file);
  return entries.map((entry) => {
    const { facts, unsaid } = factsOf(entry, find);
    return h('section', {}, entry.unknown.length > 0 && h('p', {}, h('strong', {}, words(isPrinted ? 'document.notUnderstood' : 'whole.notUnderstood'))),
      factList(facts), attachmentButtons(record, entry.resource),
      unsaid > 0 && h('p', { class: 'soft' }, words(isPrinted ? 'document.unsaid' : 'whole.unsaid', { count: unsaid })));
  });
}

/**
 * @param {RecordFile} file
 * @param {string} record
 * @param {any} resource
 */
function headingOf(file, record, resource) {
  const { title, moment } = readable(resource ?? {});
  const { details } = file.here.opened.get(record);
  // A resource without a name has only its type as a title, which is a word for programs.
  const name = details?.name || (title !== resource?.resourceType && title);
  const when = details?.date || moment || momentOf(resource ?? {});
  return [name, when && stated(when), file.here.names.hospital(file.listed.get(record).custodian)].filter(Boolean).join(', ');
}

/**
 * A record for paper: its facts, or its text. It says so if it has a file that cannot be printed.
 * @param {RecordFile} file
 * @param {string} record
 * @param {string[]} labels What a reader must know first.
 */
export function printedRecord(file, record, labels) {
  const { content } = file.here.opened.get(record);
  const resource = resourceShown(content);
  const texts = resource ? readable(resource).attachments.map((/** @type {any} */ { base64, type }) => blocksOfFile(base64, type)) : [blocksOfFile(content)];
  // The facts have the text of each attachment, but not a Binary's.
  const unprinted = texts.filter((blocks) => !blocks.length || !resource || resource.resourceType === 'Binary');
  return h('div', { class: 'printed-record' }, h('h4', {}, headingOf(file, record, resource)),
    labels.map((label) => h('p', { class: 'caution' }, label)), resource ? inWords(file, record, { isPrinted: true }) : null,
    unprinted.map((blocks) => (blocks.length ? drawBlocks(blocks) : h('p', { class: 'soft' }, words('document.notPrinted')))));
}

/** @typedef {'askForCorrection' | 'askForErasure' | 'askToHide'} Form */

/** @type {(file: RecordFile, record: string, title: string, form: Form) => (event: Event) => unknown} */
const formOpener = (file, record, title, form) => doing(async () => {
  const forms = await import('./request_forms.js');
  await forms.prepare();
  await forms[form](file.here, record, title, file);
});

/**
 * Says from whom a patient hides a record, and offers to unhide it. Only her own Records know that. `repeats` share its row.
 * @type {(file: RecordFile, record: string, ...repeats: string[]) => HTMLElement | null}
 */
export const hiddenCard = (file, record, ...repeats) => file.hiddenMarks?.cardFor([record, ...repeats], formOpener(file, record, '', 'askToHide')) ?? null;

/**
 * The requests that a patient, or somebody who acts for them, can send about a record.
 * @param {RecordFile} file
 * @param {string} record
 * @param {string} title
 */
function requestButtons(file, record, title) {
  const { here, patient } = file;
  if (!here.offers?.('records') || patient !== here.patient) return [];
  const opening = (/** @type {Form} */ form) => formOpener(file, record, title, form);
  return [here.offers('allowed') && !file.hiddenMarks?.isHidden(record) && h('button', { class: 'hide wide', onclick: opening('askToHide') }, words('app.hide')),
    h('button', { class: 'correct wide', onclick: opening('askForCorrection') }, words('records.correct')),
    h('button', { class: 'erase wide', onclick: opening('askForErasure') }, words('records.erase'))];
}

/**
 * Open the document or the message that a record was converted from. Return its newest version, unless it is closed to this reader.
 * @param {RecordFile} file
 * @param {string} original
 * @returns {Promise<string | undefined>}
 */
async function openOriginal(file, original) {
  const findListed = () => [...file.listed.values()].find(({ record, earlier = [] }) => [record, ...earlier].includes(original));
  if (!findListed()) {
    const entry = await get(file.here.me, `/v1/records/${original}`).catch((/** @type {any} */ error) => {
      if (error.code !== 'http.not_yours') throw error;
    });
    if (entry) await file.list(entry.category);
  }
  const listed = findListed();
  const [failure] = listed ? await file.open([listed], h('div', {})) : [];
  if (failure) throw failure.error;
  return listed?.record;
}

/**
 * A hospital gives its HL7 v2 messages to no clinician of another.
 * @param {RecordFile} file
 * @param {string} record
 * @param {string} original
 * @returns {HTMLElement | null}
 */
function originalButton(file, record, original) {
  const { me, opened, patient } = file.here;
  const isForeign = file.patient !== patient && file.listed.get(record).custodian !== me.member;
  if (isForeign && isFromMessage(resourceShown(opened.get(record).content))) return null;
  const place = h('span', { role: 'status' });
  const open = doing(async () => {
    const newest = await openOriginal(file, original);
    if (newest) showRecords(file, words('whole.original'), [newest]);
    else place.replaceChildren(words('whole.originalClosed'));
  });
  place.append(h('button', { class: 'plain original', 'aria-haspopup': 'dialog', onclick: open }, words('whole.openOriginal')));
  return place;
}

/**
 * A browser shows no DICOM, so the images are saved for a viewer.
 * @param {RecordFile} file
 * @param {string} record The description of a study.
 */
function imagesButton(file, record) {
  const { opened } = file.here;
  const save = doing(async () => {
    const newest = await openOriginal(file, originalOf({ resource: resourceShown(opened.get(record).content) }));
    if (newest) saveRecord(newest, opened.get(newest));
    else say(words('whole.originalClosed'), true);
  });
  return h('p', { class: 'row' }, h('button', { class: 'main images', onclick: save }, words('letter.saveImages')), words('letter.needsViewer'));
}

/**
 * The place in which a clinician of a letter's hospital can say what its scan is about.
 * @param {RecordFile} file
 * @param {string} record
 * @param {import('./letter/reading.js').Letter} letter
 */
function checkPlace({ here: { me }, listed }, record, { parts }) {
  const isOwnClinician = CLINICIANS.includes(me.role) && listed.get(record).custodian === me.member;
  if (!isOwnClinician || !parts.some(({ attachment, isOwnFile }) => attachment || isOwnFile)) return null;
  const place = h('div', { class: 'scan-check' });
  import('./letter/check.js').then(({ offerCheck }) => offerCheck(me, record, place)).catch((error) => place.append(troubleWords(error)));
  return place;
}

/**
 * @param {RecordFile} file
 * @param {string} record
 * @param {boolean} isOpen
 */
function recordOf(file, record, isOpen) {
  const opened = file.here.opened.get(record);
  const { content } = opened;
  const resource = resourceShown(content);
  const heading = headingOf(file, record, resource);
  if (hasLetter(file, record)) return h('li', {}, recordButton(file, heading, [record]));
  const body = h('div', { class: 'stack' });
  const original = isDerived(resource) ? originalOf({ resource }) : '';
  const actions = () => h('p', { class: 'row' }, requestButtons(file, record, heading), original ? originalButton(file, record, original) : null,
    h('button', { class: 'plain', onclick: () => saveRecord(record, opened) }, words(original ? 'whole.saveConverted' : 'whole.save')));
  const fill = () => body.replaceChildren(...present([hiddenCard(file, record), inWords(file, record)]),
    h('details', { class: 'source-fold' }, h('summary', {}, words(original ? 'whole.converted' : 'whole.source')), elementsOf(resource, 0)), actions());
  if (isOpen) fill();
  return h('li', {}, h('details', { class: 'wide', open: isOpen, ontoggle: () => body.childElementCount || fill() }, h('summary', {}, heading), body));
}

/**
 * The one fold of a letter: a message as it was sent, or the other entries in words and all elements. It is filled when it is opened.
 * @param {RecordFile} file
 * @param {string} record
 * @param {unknown} more
 */
function dataFold(file, record, more) {
  const entries = entriesIn(file, record);
  const resource = resourceShown(file.here.opened.get(record).content);
  if (!resource && !isMessage(entries[0])) return null;
  const body = h('div', { class: 'stack' });
  const data = () => (resource ? [inWords(file, record, { entries: entries.filter((each) => !isLetter(each)) }), elementsOf(resource, 0)]
    : h('p', { class: 'written code' }, entries[0].text));
  const fill = () => body.childElementCount || body.append(...present([more, data()]));
  return h('details', { class: 'source-fold', ontoggle: fill }, h('summary', {}, words('letter.data')), body);
}

/**
 * The actions and the fold below a letter or a result.
 * @param {RecordFile} file
 * @param {string} record
 * @param {string[]} copies Other records with the same text.
 */
export function recordFoot(file, record, copies) {
  const opened = file.here.opened.get(record);
  const resource = resourceShown(opened.content);
  const original = resource && isDerived(resource) ? originalOf({ resource }) : '';
  const save = h('button', { class: 'save', onclick: () => saveRecord(record, opened) }, words(original ? 'whole.saveConverted' : 'whole.save'));
  return [
    copies.length > 0 && h('div', { class: 'copies' }, h('p', { class: 'soft' }, words('letter.copies')), wholeRecords(file, copies)),
    h('div', { class: 'letter-actions' }, requestButtons(file, record, headingOf(file, record, resource)), original ? originalButton(file, record, original) : save),
    dataFold(file, record, original ? save : null),
  ].filter(Boolean);
}

/**
 * Show the first of some records as a letter. The others have the same text.
 * @param {RecordFile} file
 * @param {string[]} records
 * @param {string[]} told Warnings that only the summary knows.
 */
function openLetter(file, [record, ...copies], told) {
  const { me, names, opened } = file.here;
  const letter = readLetter(entriesIn(file, record), openEntries(file).find);
  const disputes = [record, ...copies].map((each) => file.listed.get(each).dispute).filter(Boolean).map((state) => words(`chart.dispute.${state}`));
  /** @param {import('./letter/reading.js').Part} part */
  function drawOther({ facts, attachment, isImages }) {
    if (isImages) return imagesButton(file, record);
    if (facts) return factList(factsOf(facts, openEntries(file).find).facts);
    return h('div', { class: 'row' }, attachment ? [attachmentButton(record, attachment), attachment.title] : ownFileButton(record, opened.get(record)));
  }
  showLetter({ ...letter, warnings: unique([...disputes, ...letter.warnings, ...told]) }, {
    hospital: names.hospital(file.listed.get(record).custodian),
    chart: names.hasPatient(file.patient) ? names.patient(file.patient) : '',
    isOwn: file.patient === me.did,
    drawOther,
    above: hiddenCard(file, record),
    below: present([checkPlace(file, record, letter), recordFoot(file, record, copies)]),
  });
}

/**
 * Show the letter behind a line of the summary. Return false if its record is no letter.
 * @param {RecordFile} file
 * @param {Record<string, any>} line
 */
export function showLetterOf(file, { records, stressed, attachedTo }) {
  // Among the notes, a report with results stands for its written form.
  if (!attachedTo && !hasLetter(file, records[0])) return false;
  openLetter(file, records, stressed);
  return true;
}

/**
 * Show some records in front of the page: a single letter as a letter, and all else as a list.
 * @param {RecordFile} file
 * @param {string} title
 * @param {string[]} records
 */
export function showRecords(file, title, records) {
  if (records.length === 1 && hasLetter(file, records[0])) openLetter(file, records, []);
  else ask(title, wholeRecords(file, records));
}

/**
 * Some records as folds, of which the first is open. A letter is a button.
 * @param {RecordFile} file
 * @param {string[]} records
 */
export const wholeRecords = (file, records) =>
  rows(records, (/** @type {string} */ record) => recordOf(file, record, record === records[0]));

/**
 * A line's title, as a button that opens its records.
 * @param {RecordFile} file
 * @param {string} title
 * @param {string[]} records
 * @returns {HTMLElement}
 */
export function recordButton(file, title, records) {
  const open = () => showRecords(file, title, records);
  return h('button', { class: 'record', 'aria-haspopup': 'dialog', title: words('whole.open'), onclick: open }, title);
}
