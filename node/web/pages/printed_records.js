// A patient's records on paper: the summary of the screen, and then each record with what that summary says of it.
// Nothing can be folded there, so what no longer holds goes into an appendix.
import { nowS } from '../js/node.js';
import { hasWords, words } from '../words/words.js';
import { summaryOf } from './chart/chart.js';
import { Contents } from './chart/contents.js';
import { excerptOf, isMessage } from './summary/derived.js';
import { grouped, isWithdrawn } from './summary/entries.js';
import { verdictsByRecord, verdictWords } from './summary/verdicts.js';
import { html, omitted } from './template.js';
import { printedRecord } from './whole_record.js';

/** @typedef {import('./summary/contents.js').Entry} Entry */
/** @typedef {import('./chart/contents.js').RecordFile} RecordFile */
/** @typedef {{ record: string, category: string, part: string, labels: string[] }} PlacedRecord */

// 'former' has the withdrawn and the replaced records, and 'messages' the HL7 v2 messages as they were sent.
const APPENDICES = ['former', 'messages'];

/**
 * Decide in which part a record stands, and what a reader must know before its content.
 * @param {Entry[]} entries Those of one record.
 * @param {import('./summary/verdicts.js').Verdict[]} verdicts
 * @returns {{ part: string, labels: string[] }}
 */
function placeOf(entries, verdicts) {
  const [first] = entries;
  // `isOutdated`: a later message has corrected it. `unconverted`: some of its facts became no records.
  if (isMessage(first)) {
    const labels = [words(first.isOutdated ? 'document.correctedMessage' : 'document.message')];
    if (first.unconverted?.length) labels.push(words('document.unconverted'));
    return { part: 'messages', labels };
  }
  if (entries.every(isWithdrawn)) return { part: 'former', labels: [words('document.withdrawn')] };
  if (verdicts.length && verdicts.every(({ isReplaced }) => isReplaced)) {
    return { part: 'former', labels: [words('document.replaced')] };
  }
  const labels = verdictWords(verdicts);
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
  return html`<h3>${kindWords(placed[0].category)}</h3>
    ${pointers.length ? html`<p class="soft">${pointers.join(' ')}</p>` : omitted}${drawRecords(file, own)}`;
}

/** @type {(placed: PlacedRecord[]) => PlacedRecord[][]} */
const byKind = (placed) => [...grouped(placed, (/** @type {PlacedRecord} */ { category }) => category).values()];

/** @type {(file: RecordFile, part: string, placed: PlacedRecord[]) => unknown} */
const drawAppendix = (file, part, placed) => html`<section class="appendix" id=${`appendix-${part}`}>
  <h2>${words(`document.${part}.title`)}</h2><p>${words(`document.${part}.lead`)}</p>
  ${byKind(placed).map((same) => html`<h3>${kindWords(same[0].category)}</h3>${drawRecords(file, same)}`)}</section>`;

/**
 * Draw the summary, and each open record once. Each has its own labels, because a sheet may be read without its section's heading.
 * @param {RecordFile} file
 */
export function printedRecords(file) {
  const contents = new Contents(file, new Date(nowS() * 1000).toISOString(), true);
  contents.phase = 'loaded';
  contents.isOnPaper = true;
  const verdicts = verdictsByRecord(contents.summary.sections.map(({ id }) => contents.section(id)));
  const { warning } = contents.summary;
  const placed = [...grouped(contents.entries, (/** @type {Entry} */ { record }) => record)]
    .map(([record, own]) => ({ record, category: file.listed.get(record).category, ...placeOf(own, verdicts.get(record) ?? []) }));
  return {
    summary: html`<div class="chart plain" id="chart">${warning ? html`<p class="caution">${warning}</p>` : omitted}${summaryOf(contents)}</div>`,
    records: byKind(placed).map((same) => drawKind(file, same)),
    appendices: APPENDICES.filter((part) => inPart(placed, part).length).map((part) => drawAppendix(file, part, inPart(placed, part))),
  };
}
