// The last hour as the node saw it: three plots with their table, and the events.
import { locale, number, words } from '../../words/words.js';
import { live } from '../live.js';
import { plot } from '../plot.js';
import { html, omitted } from '../template.js';
import { troubleWords } from '../view.js';
import { highest, HOUR_MS, minutesOf, seriesOf } from './figures.js';
import { clock } from './map.js';

/** @typedef {import('./figures.js').LastHour} LastHour */
/** @typedef {import('./map.js').HospitalNames} HospitalNames */

const FIGURES = /** @type {const} */ (['calls', 'commit_ms', 'lag']);
const FAILURES = ['lost', 'quorum_lost', 'two_votes'];
const EVENTS_IN_SIGHT = 6;

/** @param {LastHour} hour */
const isYoung = (hour) => hour.now_ms - hour.started_ms < HOUR_MS;

/**
 * The sum of the calls, or the highest value of another figure.
 * @param {LastHour} hour
 * @param {typeof FIGURES[number]} figure
 */
function total({ samples }, figure) {
  const values = samples.map((sample) => sample[figure]);
  const count = figure === 'calls' ? samples.reduce((sum, { calls }) => sum + calls, 0) : highest(values);
  if (figure === 'lag' && count === 0) return words('hour.noLag');
  return count === null ? words('hour.noValue') : words(`hour.total.${figure}`, { count, value: number(count) });
}

/** @param {LastHour} hour */
const table = ({ samples }) => html`<details><summary>${words('hour.table')}</summary><table class="net-table">
  <thead><tr><th scope="col">${words('hour.minute')}</th>${FIGURES.map((figure) => html`<th scope="col">${words(`hour.column.${figure}`)}</th>`)}</tr></thead>
  <tbody>${minutesOf(samples).map((minute) => html`<tr>
    <th scope="row">${new Date(minute.time_ms).toLocaleTimeString(locale(), { timeStyle: 'short' })}</th>
    ${FIGURES.map((figure) => html`<td>${minute[figure] === null ? '–' : number(minute[figure])}</td>`)}</tr>`)}</tbody>
</table></details>`;

/**
 * @param {LastHour} hour
 * @param {HospitalNames} names
 */
function events(hour, names) {
  const start = isYoung(hour) ? [{ time_ms: hour.started_ms, kind: 'started' }] : [];
  const lines = /** @type {LastHour['events']} */ ([...start, ...hour.events]).reverse().map(({ time_ms: at, kind, member, height }) =>
    html`<li data-event=${kind}><small>${clock(at)}</small>
      <span class=${FAILURES.includes(kind) ? 'net-refused' : omitted}>${words(`happened.${kind}`, { hospital: member && names.hospital(member) })}</span>
      ${height ? html`<a href="#block/${height}">${words('block.title', { height: number(height) })}</a>` : omitted}</li>`);
  if (!lines.length) return html`<p class="soft">${words('hour.noEvents')}</p>`;
  const older = lines.slice(EVENTS_IN_SIGHT);
  return html`<ol class="net-events">${lines.slice(0, EVENTS_IN_SIGHT)}</ol>${older.length
    ? html`<details><summary>${words('hour.older', { count: older.length })}</summary><ol class="net-events">${older}</ol></details>` : omitted}`;
}

/**
 * Make the element. This fails if the first request does.
 * @param {(path: string) => Promise<any>} source
 * @param {HospitalNames} names
 */
export async function lastHour(source, names) {
  const plots = await Promise.all(FIGURES.map((figure) =>
    plot({ times: [], values: [] }, { label: words(`hour.about.${figure}`), height: 130, isFromZero: true, isCount: true, isBars: figure !== 'lag' })));
  async function load() {
    /** @type {LastHour} */
    const hour = await source('/v1/last-hour');
    FIGURES.forEach((figure, i) => plots[i].show(seriesOf(hour, figure)));
    return hour;
  }
  return live(load, ({ data: hour, error }) => html`${error ? html`<p class="card alarm net-trouble">${troubleWords(error)}</p>` : omitted}
      <section class="card" id="last-hour"><h2>${words('hour.title')}</h2>
        ${isYoung(hour) ? html`<p class="soft" id="started">${words('hour.started', { time: clock(hour.started_ms) })}</p>` : omitted}
        <div class="net-plots">${FIGURES.map((figure, i) => html`<div data-figure=${figure}>
          <h3>${words(`hour.name.${figure}`)} <span>${total(hour, figure)}</span></h3>
          ${plots[i].element}<small>${words(`hour.about.${figure}`)}</small></div>`)}</div>
        ${table(hour)}
      </section>
      <section class="card" id="events"><h2>${words('hour.events')}</h2>${events(hour, names)}</section>`);
}
