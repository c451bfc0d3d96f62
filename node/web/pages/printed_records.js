// A patient's records on paper. Nothing can be folded there, so what no longer holds goes into an appendix.
import { hasWords, number, words } from '../words/words.js';
import { excerptOf, isMessage, newestLists } from './summary/derived.js';
import { grouped, isRefuted, isWithdrawn } from './summary/entries.js';
import { replacedResults } from './summary/interim_results.js';
import { MEDICINES, readMedicines } from './summary/medicines.js';
import { staysOf } from './summary/stays.js';
import { html, omitted } from './template.js';
import { openEntries, printedRecord } from './whole_record.js';

/** @typedef {import('./summary/contents.js').Entry} Entry */
/** @typedef {import('./whole_record.js').RecordFile} RecordFile */
/** @typedef {{ record: string, category: string, part: string, labels: string[] }} PlacedRecord */

const APPENDICES = ['former', 'messages'];

/**
 * Find what other records have overtaken, by the chart's rules. Its own status does not show that.
 * @param {ReturnType<typeof openEntries>} entries
 */
function findOvertaken({ all, find }) {
  const ofTypes = (/** @type {string[]} */ ...types) => all.filter(({ type }) => types.includes(type));
  /** @type {import('./summary/medicine_lists.js').Medicine[]} */
  const medicines = readMedicines(ofTypes(...MEDICINES), newestLists(ofTypes(...MEDICINES)), staysOf(ofTypes('Encounter')), find);
  const inState = (/** @type {string} */ wanted) => medicines.filter(({ state }) => state === wanted);
  const interim = replacedResults(ofTypes('Observation'), ofTypes('DiagnosticReport'), find);
  return {
    replaced: new Set([...inState('replaced'), ...interim].map(({ resource }) => resource)),
    wardOrders: new Set(inState('ward').map(({ resource }) => resource)),
  };
}

/**
 * Decide in which part a record stands, and what a reader must know before its content.
 * @param {Entry[]} entries Those of one record.
 * @param {ReturnType<typeof findOvertaken>} overtaken
 * @returns {{ part: string, labels: string[] }}
 */
function placeOf(entries, { replaced, wardOrders }) {
  const [first] = entries;
  if (isMessage(first)) {
    const labels = [words(first.isOutdated ? 'document.correctedMessage' : 'document.message')];
    if (first.unconverted?.length) labels.push(words('document.unconverted'));
    return { part: 'messages', labels };
  }
  if (entries.every(isWithdrawn)) return { part: 'former', labels: [words('document.withdrawn')] };
  if (entries.every(({ resource }) => resource.status === 'superseded' || replaced.has(resource))) {
    return { part: 'former', labels: [words('document.replaced')] };
  }
  const labels = [];
  if (entries.every(isRefuted)) labels.push(words('document.refuted'));
  if (entries.every(({ resource }) => wardOrders.has(resource))) labels.push(words('document.wardOrder'));
  if (entries.some((each) => each.type === 'Composition' || excerptOf(each))) labels.push(words('document.asWritten'));
  if (first.isOutdated) labels.push(words('document.corrected'));
  return { part: 'records', labels };
}

/** @type {(category: string) => string} */
const kindWords = (category) => (hasWords(`kind.${category}`) ? words(`kind.${category}`) : category);

/** @type {(placed: PlacedRecord[], part: string) => PlacedRecord[]} */
const inPart = (placed, part) => placed.filter((each) => each.part === part);

/** @type {(file: RecordFile, placed: PlacedRecord[]) => unknown[]} */
const drawRecords = (file, placed) => placed.map(({ record, labels }) => printedRecord(file, record, labels));

/**
 * Draw the records of one kind, and count those in each appendix. A message may be the only record of an allergy.
 * @param {RecordFile} file
 * @param {PlacedRecord[]} placed
 */
function drawKind(file, placed) {
  const own = inPart(placed, 'records');
  const pointers = APPENDICES.filter((part) => inPart(placed, part).length)
    .map((part) => words(`document.${part}.pointer`, { count: inPart(placed, part).length }));
  return html`<h3>${kindWords(placed[0].category)}${own.length ? ` (${number(own.length)})` : ''}</h3>
    ${pointers.length ? html`<p class="soft">${pointers.join(' ')}</p>` : omitted}${drawRecords(file, own)}`;
}

/** @type {(placed: PlacedRecord[]) => PlacedRecord[][]} */
const byKind = (placed) => [...grouped(placed, (/** @type {PlacedRecord} */ { category }) => category).values()];

/** @type {(file: RecordFile, part: string, placed: PlacedRecord[]) => unknown} */
const drawAppendix = (file, part, placed) => html`<section class="appendix" id=${`appendix-${part}`}>
  <h2>${words(`document.${part}.title`)}</h2><p>${words(`document.${part}.lead`)}</p>
  ${byKind(placed).map((same) => html`<h3>${kindWords(same[0].category)}</h3>${drawRecords(file, same)}`)}</section>`;

/**
 * Draw each open record once. Each has its own labels, because a sheet may be read without its section's heading.
 * @param {RecordFile} file
 */
export function printedRecords(file) {
  const entries = openEntries(file);
  const overtaken = findOvertaken(entries);
  const placed = [...grouped(entries.all, (/** @type {Entry} */ { record }) => record)]
    .map(([record, own]) => ({ record, category: file.listed.get(record).category, ...placeOf(own, overtaken) }));
  return {
    records: byKind(placed).map((same) => drawKind(file, same)),
    appendices: APPENDICES.filter((part) => inPart(placed, part).length).map((part) => drawAppendix(file, part, inPart(placed, part))),
  };
}
