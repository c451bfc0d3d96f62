// A table for staff: its titles sort it, and a field filters it.
import { encodeSpreadsheet } from '../../js/spreadsheet.js';
import { locale, number, time, words } from '../../words/words.js';
import { element, html, omitted, render } from '../template.js';
import { save } from '../view.js';

/**
 * @typedef {{ cells: unknown[], data?: Record<string, string>, events?: () => { time: string, cells: unknown[] }[] }} Row Cells without a title are left out. `data` becomes data attributes.
 * @typedef {{ filter: string, column: number | null, isDescending: boolean }} Arrangement
 */

// A table with fewer rows has no filter.
const FILTERED_FROM = 6;

/**
 * A time that its column sorts by.
 * @param {string} moment
 * @param {(moment: string) => string} format
 */
export const when = (moment, format = time) => html`<time datetime=${moment}>${format(moment)}</time>`;

/**
 * The time of the first and the last of some events.
 * @param {{ time: string }[]} events
 */
export function timeSpan(events) {
  const times = events.map((each) => each.time).sort();
  const format = new Intl.DateTimeFormat(locale(), { dateStyle: 'medium', timeStyle: 'short' });
  return when(times[times.length - 1], (last) => format.formatRange(new Date(times[0]), new Date(last)));
}

/** @type {WeakMap<Element, Row>} */
const GIVEN_ROWS = new WeakMap();

/**
 * A tool of a table that downloads the events of the rows which it shows: one a line, the oldest first, within a period.
 * @param {string} name
 * @param {string[]} titles of an event's cells
 */
export function exportButton(name, titles) {
  /** @param {{ currentTarget: Element }} click */
  function download({ currentTarget: button }) {
    const [from, to] = [...button.parentElement?.querySelectorAll('input') ?? []].map(({ value }) => value);
    const fromMs = from ? Date.parse(`${from}T00:00`) : -Infinity;
    const toMs = to ? Date.parse(`${to}T23:59:59.999`) : Infinity;
    const rows = [...button.closest('.listing')?.querySelectorAll('tr') ?? []].filter(({ hidden }) => !hidden);
    const lines = rows.flatMap((row) => GIVEN_ROWS.get(row)?.events?.() ?? [])
      .map((event) => ({ ...event, ms: Date.parse(event.time) }))
      .filter(({ ms }) => fromMs <= ms && ms <= toMs)
      .sort((a, b) => a.ms - b.ms)
      .map(({ ms, cells }) => [new Date(ms).toISOString(), ...cells]);
    save(encodeSpreadsheet([[words('table.utc'), ...titles], ...lines]), name, 'text/csv');
  }
  return html`<div class="row export-tool no-print">${['table.from', 'table.to'].map((key) => html`<label>${words(key)} <input type="date"></label>`)}
    <button type="button" class="plain export" @click=${download}>${words('table.export')}</button></div>`;
}

/**
 * A link to the block of a line that is on the ledger.
 * @param {number} height
 */
export const blockLink = (height) => html`<a class="whole" href="#block/${height}"><data value=${height}>${number(height)}</data></a>`;

/**
 * What a cell is sorted by: its first time or value, or else its text.
 * @param {Element} cell
 */
function orderOf(cell) {
  const stated = cell.querySelector('time, data');
  return stated?.getAttribute('datetime') ?? stated?.getAttribute('value') ?? cell.textContent?.trim() ?? '';
}

/** @param {string} text */
const plain = (text) => text.normalize('NFKD').replace(/\p{M}/gu, '').toLowerCase();

/**
 * Sort and filter the rows. They stay in the page, so that what is ticked in them stays too.
 * @param {Element} body
 * @param {HTMLTableRowElement[]} rows
 * @param {Arrangement} arrangement
 */
function arrange(body, rows, { filter, column, isDescending }) {
  const wanted = plain(filter).split(/\s+/);
  const { compare } = new Intl.Collator(locale(), { numeric: true });
  const keyed = rows.map((row) => ({ row, order: column === null ? '' : orderOf(row.cells[column]) }));
  keyed.sort((a, b) => Number(!a.order) - Number(!b.order) || (isDescending ? -1 : 1) * compare(a.order, b.order));
  for (const { row } of keyed) {
    const text = plain(row.textContent ?? '');
    row.hidden = !wanted.every((word) => text.includes(word));
    body.append(row);
  }
}

/**
 * @param {string[]} titles
 * @param {Row} row
 */
function rowOf(titles, { cells: [first, ...others], data = {} }) {
  const made = element(html`<tr><th scope="row">${first}</th>${titles.slice(1).map((title, at) => html` <td data-title=${title}>${others[at]}</td>`)}</tr>`);
  const row = /** @type {HTMLTableRowElement} */ (/** @type {DocumentFragment} */ (made).firstElementChild);
  Object.assign(row.dataset, data);
  return row;
}

/**
 * The rows in their given order, until the reader chooses another. A change of the filter is an `input` event.
 * @param {string[]} titles
 * @param {Row[]} given
 * @param {unknown} tools what stands beside the filter
 */
export function table(titles, given, tools = omitted) {
  const [place, body] = [document.createElement('div'), document.createElement('tbody')];
  const rows = given.map((row) => rowOf(titles, row));
  rows.forEach((row, at) => GIVEN_ROWS.set(row, given[at]));
  /** @type {Arrangement} */
  const now = { filter: '', column: null, isDescending: false };
  /** @param {Partial<Arrangement>} changes */
  function update(changes) {
    arrange(body, rows, Object.assign(now, changes));
    const shown = rows.filter((row) => !row.hidden).length;
    render(html`
      <div class="tools">
        ${rows.length < FILTERED_FROM ? omitted : html`<input type="search" class="no-print" aria-label=${words('table.filter')} placeholder=${words('table.filter')}
          @input=${(/** @type {any} */ typed) => update({ filter: typed.target.value })}
          @keydown=${(/** @type {KeyboardEvent} */ key) => key.key === 'Enter' && key.preventDefault()}>`}
        ${tools}
        <span class="soft" role="status">${shown < rows.length ? words('officer.cut', { shown: number(shown), total: number(rows.length) }) : ''}</span>
      </div>
      <table>
        <thead><tr>${titles.map((title, column) => html`
          <th scope="col" aria-sort=${column !== now.column ? omitted : now.isDescending ? 'descending' : 'ascending'}>
            <button type="button" @click=${() => update({ column, isDescending: column === now.column && !now.isDescending })}>${title}</button>
          </th>`)}</tr></thead>
        ${body}
      </table>`, place);
  }
  place.className = 'card listing';
  update({});
  return place;
}

/**
 * The values of the ticked boxes in the rows that are shown. Nobody acts on a row that the filter hides.
 * @param {Element} place
 */
export const chosenIn = (place) =>
  [...place.querySelectorAll('tbody tr:not([hidden]) input:checked')].map((box) => /** @type {HTMLInputElement} */ (box).value);
