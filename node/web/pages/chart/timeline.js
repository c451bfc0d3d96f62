// A timeline of stays, operations and letters, with a lane for each hospital. The table below it has the same events.
import { locale, stated, words } from '../../words/words.js';
import { timelineOf } from '../summary/events.js';
import { html, omitted, svg } from '../template.js';
import { showRecords } from '../whole_record.js';
import { recordOpener } from './lines.js';
import { olderOf } from './sections.js';

/** @typedef {import('./contents.js').Contents} Contents */
/** @typedef {import('../summary/events.js').CareEvent} CareEvent */
/** @typedef {import('../summary/events.js').Kind} Kind */

const YEARS = [Infinity, 5, 1];
const CATEGORIES = ['note', 'document', 'procedure'];
/** @type {Record<Kind, number>} The middle of each kind's row in a lane. */
const ROWS = { stay: 11, visit: 11, operation: 28, procedure: 39, letter: 54, image: 54 };

/** @param {CareEvent} event */
function datesOf({ start, end, goesOn }) {
  if (!start) return words('records.undated');
  if (goesOn) return words('chart.since', { day: stated(start) });
  return end && stated(end) !== stated(start) ? words('records.between', { low: stated(start), high: stated(end) }) : stated(start);
}

/**
 * A stay is a bar between two places, and all else a sign at the first. Each kind has a shape of its own.
 * @param {Kind} kind
 * @param {number} from
 * @param {number} to
 */
function shapeOf(kind, from, to, y = ROWS[kind]) {
  if (kind === 'stay') return svg`<line class="stay" x1="${from}%" x2="${to}%" y1=${y} y2=${y}></line>`;
  const signs = { visit: 'M-1.5-6h3v12h-3z', operation: 'M0-7l7 7-7 7-7-7z', procedure: 'M0-4l4 4-4 4-4-4z', letter: 'M-4-6h5l3 3v9h-8z', image: 'M-6-4h12v9h-12z' };
  return svg`<svg x="${from}%" y=${y}><path class=${kind} d=${signs[kind]}></path></svg>`;
}

/**
 * @param {Contents} contents
 * @param {ReturnType<typeof timelineOf>} timeline
 */
function lanesOf({ file }, { lanes, ticks }) {
  if (!lanes.length) return omitted;
  const grid = () => ticks.map(({ place }) => svg`<line class="tick" x1="${place}%" x2="${place}%" y2="100%"></line>`);
  const label = (/** @type {number} */ at, /** @type {boolean} */ isYear) =>
    new Date(at).toLocaleDateString(locale(), { timeZone: 'UTC', year: 'numeric', month: isYear ? undefined : 'short' });
  const kinds = /** @type {Kind[]} */ (Object.keys(ROWS));
  return html`<div class="lanes">${lanes.map(({ hospital, marks }) => html`<h3>${hospital}</h3><svg class="hospital" aria-hidden="true">${grid()}${
    marks.map(({ event, from, to }) => svg`<g @click=${() => showRecords(file, event.title, [event.record])}><title>${event.title}, ${datesOf(event)}</title>${
      shapeOf(event.kind, from, to)}</g>`)}</svg>`)}
    <svg class="dates" aria-hidden="true">${ticks.map(({ place, at, isYear }) => svg`<text x="${place}%" y="14">${label(at, isYear)}</text>`)}</svg></div>
    <ul class="legend" aria-hidden="true">${kinds.map((kind) => html`<li><svg>${shapeOf(kind, kind === 'stay' ? 35 : 50, 65, 8)}</svg>${words(`timeline.kind.${kind}`)}</li>`)}</ul>`;
}

/**
 * @param {Contents} contents
 * @param {number} years How far back it goes.
 * @param {(years: number) => void} choose
 */
export function timeline(contents, years, choose) {
  const shown = timelineOf(contents.events, contents.now, years);
  const unopened = contents.unopened(...CATEGORIES) - contents.paperwork(...CATEGORIES);
  const span = (/** @type {number} */ count) => (count === Infinity ? words('timeline.all') : words('dose.span.a', { amount: count, count }));
  return html`<section class="panel" id="events">
    <div class="row spread"><h2>${words('timeline.title')}</h2><div class="views">${
      YEARS.map((each) => html`<button aria-pressed=${each === years} @click=${() => choose(each)}>${span(each)}</button>`)}</div></div>
    ${olderOf(contents, { older: unopened, categories: CATEGORIES })}
    ${lanesOf(contents, shown)}
    ${shown.events.length ? html`<table>
      <thead><tr>${['records.what', 'records.when', 'timeline.hospital'].map((key) => html`<th scope="col">${words(key)}</th>`)}</tr></thead>
      <tbody>${shown.events.map((event) => html`<tr><th scope="row">${recordOpener(contents, event.title, [event.record])}<span class="note">${
        [words(`timeline.kind.${event.kind}`), ...event.notes].filter((each) => each !== event.title).map((each) => ` · ${each}`)}</span></th><td>${datesOf(event)}</td><td>${event.hospital}</td></tr>`)}</tbody>
    </table>` : html`<p>${words('timeline.none')}</p>`}</section>`;
}
