// A section of the chart: what it lacks, its lines, and what it has folded.
import { hasWords, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { linesOf, markOf, recordOpener } from './lines.js';
import { COLUMNS, tablesOf } from './tables.js';

/** @typedef {import('./contents.js').Contents} Contents */
/** @typedef {import('./contents.js').Section} Section */

/**
 * What keeps a section from being complete.
 * @param {Contents} contents
 * @param {Section} section
 */
export function gapsOf(contents, { id, isUnknown }) {
  const { reasons, unread, category, isRoutine } = contents.lacks(id);
  return [
    reasons.length ? html`<p class=${isRoutine ? 'note' : 'lack'}>${words(`chart.lacks.${id}`, { why: reasons.join('; ') })}</p>` : omitted,
    unread ? html`<p class="unread">${markOf('check')}${words('chart.unread', { count: unread, kind: words(`kind.${category}`) })}</p>` : omitted,
    isUnknown && !reasons.length && !unread ? html`<p class="note">${words('chart.unknown')}</p>` : omitted,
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
  if (!lines.length && !leftOut.length && !isUnknown && !contents.lacks(id).reasons.length) return omitted;
  const title = words(contents.isPlain && hasWords(`plain.section.${id}`) ? `plain.section.${id}` : `chart.section.${id}`);
  const isRow = (/** @type {import('./contents.js').Line} */ { passage, isDenial }) => id in COLUMNS && passage === undefined && !isDenial;
  return html`<section class="panel" data-section=${id}><h2>${title}</h2>${gapsOf(contents, section)}${
    tablesOf(contents, lines.filter(isRow), id)}${linesOf(contents, lines.filter((line) => !isRow(line)), id)}${restOf(contents, section)}</section>`;
}
