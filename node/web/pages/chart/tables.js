// Medicines and results as tables. Each row has its own name, value, date and hospital.
import { words } from '../../words/words.js';
import { grouped } from '../summary/entries.js';
import { html, omitted } from '../template.js';
import { dateOf, markOf, openLine, ownNotes, titleOf, unbroken } from './lines.js';
import { sparkline } from './plots.js';

/** @typedef {import('./contents.js').Contents} Contents */
/** @typedef {import('./contents.js').Line} Line */

/** @type {Record<string, string[]>} */
export const COLUMNS = { medicines: ['medicine', 'dose', 'date', 'hospital'], results: ['test', 'value', 'range', 'trend', 'date', 'hospital'] };

// A longer dosage gets the whole width below the name.
const DOSE_LETTERS_MAX = 80;

// Within a step, a line may break after a comma or a year, but not between a comma and a year.
/**
 * Each step of a dosage begins a line. The cells of a narrative's row ("Route: oral") do not.
 * @param {string} text
 */
const clausesOf = (text) => text.split(/(?<=;) (?![A-Z][A-Za-z ]{0,30}: )/).map((step, place) => html`${place ? html` <br>` : omitted}${
  step.split(/((?<=,) (?!\d{4}\b)|(?<=\d{4}) )/).map(unbroken)}`);

/** @type {(tested: Line[]) => unknown} */
const antibiogramOf = (tested) => html`<tr><td colspan=${COLUMNS.results.length} class="antibiogram"><table aria-label=${words('chart.susceptibility')}><tbody>${
  tested.map(({ isolate, value, flag, mark, notes }) => html`<tr><th scope="row">${isolate.antibiotic}</th><td class=${mark ? 'stressed' : omitted}>${flag}</td><td>${
    [value, ...notes].join(' · ')}</td></tr>`)}</tbody></table></td></tr>`;

/**
 * The notes have the whole width below the other cells.
 * @param {Contents} contents
 * @param {Line} line
 * @param {string} section
 */
function rowOf(contents, line, section) {
  const { mark, value, flag, range, series, stressed, folded, hospitals, isProse } = line;
  const notes = ownNotes(line);
  const isResult = section === 'results';
  const isLong = !isResult && value.length > DOSE_LETTERS_MAX;
  const amount = html`<td class=${isProse ? 'amount prose' : 'amount'} colspan=${isProse ? 3 : 1}>${isResult ? unbroken(value) : clausesOf(value)}${
    flag ? html` <span class="flag">${flag}</span>` : omitted}</td>`;
  return html`<tbody class="entry" data-mark=${mark || omitted}><tr>
    <th scope="rowgroup" colspan=${isLong ? 2 : 1}>${markOf(mark, contents.isPlain)}${titleOf(contents, line)}</th>
    ${isLong ? omitted : amount}
    ${isResult && !isProse ? html`<td class="range" data-title=${words('chart.column.range')}>${range ? range.split(/( )/).map(unbroken) : html`<span class="note">${words('chart.noRange')}</span>`}</td><td class="plotted">${
      series ? sparkline(series, () => openLine(contents, line)) : omitted}</td>` : omitted}
    <td class="date">${clausesOf(dateOf(line))}</td>
    <td class="source">${hospitals.join(', ')}</td></tr>
    ${isLong ? html`<tr class="remarks"><td class="amount" colspan=${COLUMNS.medicines.length}>${clausesOf(value)}</td></tr>` : omitted}
    ${notes.length ? html`<tr class=${notes.every((note) => folded.includes(note)) ? 'remarks folded' : 'remarks'}><td colspan=${COLUMNS[section].length}>${notes.map((note) =>
      html`<span class=${stressed.includes(note) ? 'stressed' : folded.includes(note) ? 'note folded' : 'note'}>${note}</span> `)}</td></tr>` : omitted}${
      line.antibiogram ? antibiogramOf(line.antibiogram) : omitted}</tbody>`;
}

/**
 * A table for each group of lines. Results in their usual range are folded for a clinician, except on paper.
 * @param {Contents} contents
 * @param {Line[]} lines
 * @param {string} section
 */
export function tablesOf(contents, lines, section) {
  /** @type {[string, Line[]][]} */
  const groups = [...grouped(lines, (/** @type {Line} */ { group, heading }) => heading || group)];
  return groups.map(([, same]) => {
    const [{ group, heading }] = same;
    const table = html`<table class="tabular"><thead><tr>${COLUMNS[section].map((name) => html`<th scope="col" data-column=${name}>${
      words(`chart.column.${name}`)}</th>`)}</tr></thead>${same.map((line) => rowOf(contents, line, section))}</table>`;
    if (group === 'usual') return html`<details class="group" data-group=${group} ?open=${contents.isPlain}><summary>${words('chart.group.usual')} (${same.length})</summary>${table}</details>`;
    return html`<div data-group=${group || 'current'}>${group ? html`<h3>${heading || words(`chart.group.${group}`)}</h3>` : omitted}${table}</div>`;
  });
}
