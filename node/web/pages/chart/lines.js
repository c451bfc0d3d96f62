// A section of the chart and its lines. A line's title opens all that is behind it.
import { hasWords, stated, words } from '../../words/words.js';
import { momentWords } from '../summary/timing.js';
import { html, omitted } from '../template.js';
import { ask } from '../view.js';
import { wholeRecords } from '../whole_record.js';
import { fullPlots, sparkline } from './plots.js';

/** @typedef {import('./contents.js').Contents} Contents */
/** @typedef {import('./contents.js').Line} Line */
/** @typedef {import('./contents.js').Section} Section */

/** @type {Record<string, string>} The category that decides whether a section is complete. */
const CATEGORY_OF = { allergies: 'allergy', medicines: 'medication', problems: 'condition' };
/** @type {Record<string, string>} */
const MARKS = { danger: 'chart.danger', abnormal: 'chart.abnormal', check: 'chart.check' };
const CLAUSE_MAX = 24;
// No line begins with it.
const DOT = html`<span class="dot"> ·</span> `;
// In these sections a line says itself if its date matters.
const UNDATED = ['alerts', 'allergies', 'medicines', 'problems'];
// LOINC's codes of the tests that patients know by another name.
const PLAIN_NAMES = Object.entries({
  sugar: '2345-7 2339-0', longTermSugar: '4548-4 17856-6', kidney: '2160-0 38483-4 98979-8 62238-1 33914-3', haemoglobin: '718-7',
  redCells: '789-8', redShare: '4544-3 20570-8', redSize: '787-2', whiteCells: '6690-2', platelets: '777-3', clotting: '6301-6 34714-6',
  thyroid: '3016-3', heart: '6598-7 10839-9 67151-1 89579-7', inflammation: '1988-5', liver: '1742-6 1920-8 2324-2', fats: '2571-8',
  iron: '2276-4', oxygen: '2708-6 59408-5', pulse: '8867-4', breathing: '9279-1', bloodGroup: '882-1 883-9',
});

/** @param {Line} line */
function plainName({ codes = [] }) {
  const [name] = PLAIN_NAMES.find(([, known]) => known.split(' ').some((code) => codes.includes(code))) ?? [];
  return name && words(`plain.test.${name}`);
}

/**
 * @param {unknown} title
 * @param {() => void} open
 */
export const opener = (title, open) => html`<button class="record" aria-haspopup="dialog" @click=${open}>${title}</button>`;

/**
 * @param {Contents} contents
 * @param {string} title
 * @param {string[]} records
 */
export const recordOpener = ({ file }, title, records) => opener(title, () => ask(title, wholeRecords(file, records)));

/** @param {Line} line */
const dateOf = ({ moment, when }) => momentWords(moment) || (when && stated(when));

/**
 * @param {Contents} contents
 * @param {Line} line
 */
export function openLine({ file }, line) {
  const history = line.history?.();
  const records = [...new Set([...line.records, ...(history ?? []).flatMap((/** @type {Line} */ { points }) => points.map((/** @type {Line} */ { record }) => record))])];
  ask(line.title, html`<p>${[line.value, ...line.notes, dateOf(line), ...line.hospitals].filter(Boolean).join(' · ')}</p>`,
    history && fullPlots(history), history && html`<h3>${words('chart.wholeRecords')}</h3>`, wholeRecords(file, records, !history));
}

/** @param {string} mark */
export const markOf = (mark, isPlain = false) =>
  (mark ? html`<span class="mark">${words(isPlain && mark === 'danger' ? 'plain.danger' : MARKS[mark])}</span> ` : omitted);

/**
 * A short text is never split, so that "2 × a day" cannot lose its number, nor a date its month.
 * @param {string} text
 */
const unbroken = (text) => (text.trim() && text.length <= CLAUSE_MAX ? html`<span class="whole">${text}</span>` : text);

/**
 * @param {Line} line
 * @param {string[]} notes
 */
export const notesOf = ({ stressed }, notes) => notes.map((note) => html`<span class=${stressed.includes(note) ? 'stressed' : 'note'}>${DOT}${unbroken(note)}</span>`);

/**
 * Each step of a dosage begins a line.
 * @param {string} text
 */
const clausesOf = (text) => text.split(/(?<=;) /).map((step, place) => html`${place ? html` <br>` : omitted}${
  step.split(/((?<=,) (?!\d{4}\b)|(?<=\d{4}) )/).map(unbroken)}`);

/**
 * The title and the value, then what must not be missed, and then the other notes with date and hospital.
 * @param {Contents} contents
 * @param {Line} line
 * @param {boolean} isDated
 */
function textOf(contents, line, isDated) {
  const { title, value, hospitals, stressed, folded, beside } = line;
  const plain = contents.isPlain && plainName(line);
  /** @type {string[]} */
  const notes = line.notes.filter((/** @type {string} */ note) => note !== beside?.note && note !== words('chart.by', { who: hospitals[0] }));
  // The sources name the hospital if there is only one.
  const [date, source] = [dateOf(line), contents.hospitals.length > 1 && hospitals.join(', ')];
  const soft = [line.moment && date, ...notes.filter((note) => !stressed.includes(note)), !line.moment && date, source].filter(Boolean);
  const isFolded = (/** @type {string} */ text) => folded.includes(text) || (text === date && !isDated);
  const softly = [...soft.filter((text) => !isFolded(text)), ...soft.filter(isFolded)]
    .map((text, place) => html`<span class=${isFolded(text) ? 'folded' : ''}><span class=${place ? '' : 'joint'}>${DOT}</span>${unbroken(text)}</span>`);
  const name = html`${plain ? `${plain} (${title})` : title}${value ? html`<span class="colon">:</span>` : omitted}`;
  return html`<strong>${opener(name, () => openLine(contents, line))}</strong>${
    value ? html` <span class="amount">${clausesOf(value)}</span>` : omitted}${
    notesOf(line, notes.filter((note) => stressed.includes(note)))}<span class="note about">${softly}</span>`;
}

/**
 * @param {Contents} contents
 * @param {Line} line
 * @param {string} section
 * @returns {unknown}
 */
function lineOf(contents, line, section) {
  if (line.parts) return groupOf(contents, line, section);
  const { mark, text, passage, series, beside } = line;
  const isDated = Boolean(passage || text) || !UNDATED.includes(section);
  return html`<li data-mark=${mark || omitted}><div>${markOf(mark, contents.isPlain)}${textOf(contents, line, isDated)}${
    beside?.lines.map((/** @type {Line} */ each) => html`<p><span class="stressed">${words('chart.also')}</span> ${textOf(contents, each, each.isDated)}</p>`)}${
    passage ? html`<p class="written">${passage}</p>` : omitted}${
    text ? html`<details><summary>${words('records.read')}</summary><p class="written">${text}</p></details>` : omitted}</div>${
    series ? sparkline(series, () => openLine(contents, line)) : omitted}</li>`;
}

/**
 * Results that no hospital has marked. Those in their usual range are folded for a clinician.
 * @param {Contents} contents
 * @param {Line} line
 * @param {string} section
 */
const groupOf = (contents, { title, parts, isUsual }, section) => html`<li class="group"><details ?open=${!isUsual || contents.isPlain}><summary>${
  title} (${parts.length})</summary>${isUsual ? omitted : html`<p class="note">${words('chart.unmarked')}</p>`}${linesOf(contents, parts, section)}</details></li>`;

/**
 * @param {Contents} contents
 * @param {Line[]} lines
 * @param {string} section
 */
export const linesOf = (contents, lines, section) =>
  (lines.length ? html`<ul class="entries">${lines.map((line) => lineOf(contents, line, section))}</ul>` : omitted);

/**
 * What keeps a section from being complete.
 * @param {Contents} contents
 * @param {Section} section
 */
export function gapsOf(contents, { id, isUnknown }) {
  const kind = CATEGORY_OF[id];
  const [unopened, unread] = kind ? [contents.unopened(kind), contents.unread(kind)] : [0, 0];
  return [
    unopened ? html`<p><span class="mark">${words('chart.unopened', { count: unopened })}</span></p>` : omitted,
    unread ? html`<p>${markOf('check')}${words('chart.unread', { count: unread, kind: words(`kind.${kind}`) })}</p>` : omitted,
    isUnknown && !unopened && !unread ? html`<p class="note">${words('chart.unknown')}</p>` : omitted,
  ];
}

/**
 * Says that nothing was found in the records of a category, that none of them is open, or that the reader has none.
 * @param {Contents} contents
 * @param {string} category
 */
export function absenceOf(contents, category) {
  const [isOpen, isClosed] = [contents.records.some((each) => each.category === category), contents.unopened(category) > contents.paperwork(category)];
  return html`<p class="note">${words(isOpen ? 'banner.none' : isClosed ? 'banner.notOpened' : 'banner.unknown')}</p>`;
}

/**
 * The records of a section that have no line, by reason.
 * @param {Contents} contents
 * @param {Section} section
 */
export function restOf(contents, { leftOut }) {
  if (!leftOut.length) return omitted;
  const counts = leftOut.map(({ why, records }) => `${why} (${records.length})`).join(', ');
  return html`<details class="rest"><summary>${words('chart.rest', { counts })}</summary>${leftOut.map(({ why, named }) => html`<p class="note">${why}: ${
    named.map(({ name, records }, place) => [place ? '; ' : '', recordOpener(contents, name || words('chart.records', { count: records.length }), records)])}</p>`)}</details>`;
}

/**
 * @param {Contents} contents
 * @param {Section} section
 */
export function sectionOf(contents, section) {
  const { id, lines, leftOut, isUnknown } = section;
  if (!lines.length && !leftOut.length && !isUnknown) return omitted;
  const title = words(contents.isPlain && hasWords(`plain.section.${id}`) ? `plain.section.${id}` : `chart.section.${id}`);
  return html`<section class="panel" data-section=${id}><h2>${title}</h2>${gapsOf(contents, section)}${linesOf(contents, lines, id)}${restOf(contents, section)}</section>`;
}
