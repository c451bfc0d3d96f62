// One result: its value, flag, trend and range, and the other values of its test. It gives no advice.
//
// The line comes from `resultLine` in summary/results.js. Its `series` has this value and the earlier ones, and
// `history()` all values of the test. `ownRecords` are its records without those values. `isProse`: the value is a long
// text. An `antibiogram` has the antibiotics that were tested on an organism (summary/cultures.js).
import { words } from '../../words/words.js';
import { dateOf } from '../chart/lines.js';
import { plainSectionTitle } from '../chart/plain.js';
import { olderOf } from '../chart/sections.js';
import { buttonRow, rowFace } from '../rows.js';
import { unique } from '../summary/entries.js';
import { smallPlot } from '../summary/series.js';
import { html, omitted, svg } from '../template.js';
import { nothing } from '../view.js';
import { hiddenCard, recordFoot, showRecords, wholeRecords } from '../whole_record.js';
import { briefDay, capitalised, card, joined, ownRecords, remarksOf, resultTitle, toneOf, warningsOf } from './lines.js';

/** @typedef {import('../chart/contents.js').Contents} Contents */
/** @typedef {import('../chart/contents.js').Line} Line */
/** @typedef {import('../summary/series.js').Series} Series */
/** @typedef {{ x: number, y: number }} Spot */

export const RESULT = 'result:';
const PLOT = { width: 328, height: 140, margin: 32 };
const AXIS_HEIGHT = 22;
// The room that a label needs. A day has its own line, so its height does not count.
const VALUE_ROOM = { x: 30, y: 16 };
const DAY_ROOM = { x: 76, y: Infinity };
/** @type {WeakMap<object, Map<string, unknown>>} For each file: the actions below its results. A fold must stay open while records arrive. */
const feet = new WeakMap();

/**
 * A record's id, and which of its results is meant. The name of a test must not stay in the browser's history.
 * @param {Line[]} all
 * @param {Line} line
 */
export function resultAddress(all, line) {
  const [record] = ownRecords(line);
  const place = all.filter((each) => ownRecords(each)[0] === record)
    .findIndex(({ title, value, when }) => title === line.title && value === line.value && when === line.when);
  return `${RESULT}${record}:${place}`;
}

/**
 * The dots that get a label: the newest, and each earlier one that leaves room.
 * @template {Spot} Dot
 * @param {Dot[]} dots
 * @param {Spot} room
 */
function spaced(dots, room) {
  /** @type {Dot[]} */
  const labelled = [];
  for (const dot of [...dots].reverse()) {
    if (!labelled.some(({ x, y }) => Math.abs(x - dot.x) < room.x && Math.abs(y - dot.y) < room.y)) labelled.push(dot);
  }
  return labelled;
}

/**
 * A value stands above its dot, or beside it where the line falls steeply.
 * @param {Spot & { text: string }} dot
 * @param {Spot | undefined} before
 */
function valueLabel({ x, y, text }, before) {
  const isSteep = before && x - before.x < VALUE_ROOM.x && before.y < y;
  return svg`<text class="number" x=${isSteep ? x + 9 : x} y=${isSteep ? y + 2 : y - 11} text-anchor=${isSteep ? 'start' : 'middle'}>${text}</text>`;
}

/** @param {Series[]} series */
function plotOf(series) {
  const shape = smallPlot(series, PLOT);
  if (!shape || shape.lines.every((dots) => dots.length < 2)) return omitted;
  const { width, height, margin } = PLOT;
  const anchorOf = (/** @type {number} */ x) => (x <= margin * 2 ? ['start', Math.max(0, x - margin)] : x >= width - margin ? ['end', width] : ['middle', x]);
  return html`
    <svg class="values-plot" viewBox="0 0 ${width} ${height + AXIS_HEIGHT}" role="img" aria-label=${words('own.plot')}>
      ${shape.bands.map(({ top, bottom }) => svg`<rect y=${top} width=${width} height=${Math.max(1, bottom - top)} rx="4"></rect>`)}
      <path d="M0 ${height}H${width}"></path>
      ${shape.lines.map((dots) => svg`
        <polyline points=${dots.map(({ x, y }) => `${x},${y}`).join(' ')}></polyline>
        ${dots.map((dot) => svg`<circle cx=${dot.x} cy=${dot.y} r=${dot === dots.at(-1) ? 6.5 : 4.5} class=${dot.isFlagged ? 'flagged' : ''}></circle>`)}
        ${spaced(dots, VALUE_ROOM).map((dot) => valueLabel(dot, dots[dots.indexOf(dot) - 1]))}`)}
      ${spaced(shape.lines[0], DAY_ROOM).map(({ x, when }) => {
        const [anchor, at] = anchorOf(x);
        return svg`<text x=${at} y=${height + AXIS_HEIGHT - 4} text-anchor=${anchor}>${briefDay(when)}</text>`;
      })}
    </svg>`;
}

/** @param {Line} line */
function valueCard(line) {
  const { value, flag, mark, range, isProse, series = [] } = line;
  const unit = series[0]?.unit ?? '';
  const hasNumber = series[0]?.points[0].number !== undefined && value.endsWith(unit);
  const plot = isProse ? omitted : plotOf(series);
  const hasBand = plot !== omitted && series.some((/** @type {Series} */ { band }) => (band.low ?? band.high) !== undefined);
  return html`
    <div class="card apart result">
      <p class="result-value">
        ${hasNumber ? html`<b>${value.slice(0, value.length - unit.length).trim()}</b> ${unit}` : html`<span class="written">${value}</span>`}
        ${flag ? html`<span class=${mark ? 'mark' : 'soft'}>${capitalised(flag)}</span>` : omitted}
        ${!flag && mark === 'danger' ? html`<span class="mark">${words('plain.danger')}</span>` : omitted}
      </p>
      ${warningsOf(line).map((warning) => html`<p class="result-warning ${toneOf(line)}">${warning}</p>`)}
      ${remarksOf(line).map((remark) => html`<p class="soft sentence">${remark}</p>`)}
      ${plot}
      ${range || hasNumber ? html`<p class=${hasBand ? 'soft band' : 'soft'}>${range ? words('own.range', { range }) : words('own.noRange')}</p>` : omitted}
    </div>`;
}

/**
 * @param {Contents} contents
 * @param {Line} line
 */
function otherValues({ file }, line) {
  /** @type {Series[]} */
  const all = line.history?.() ?? [];
  const cards = all.map(({ name, unit, points }) => {
    const others = points.filter(({ record, when }) => !(ownRecords(line).includes(record) && when === line.moment));
    const areEarlier = others.every(({ at }) => at < line.at);
    const heading = unit ? words(areEarlier ? 'own.earlier' : 'own.otherValues', { unit }) : words('own.others');
    return card(others.map(({ text, flag, notes, hospital, when, record }) => html`<li>${buttonRow(() => showRecords(file, line.title, [record]), {
      title: html`${text} ${flag ? html`<span class="flag">${flag}</span>` : omitted}`,
      note: joined(notes),
      end: joined([hospital, briefDay(when)]),
    })}</li>`), { heading: joined([name !== line.title && name, heading]) });
  });
  return html`
    ${new Set(all.map(({ unit }) => unit)).size > 1 ? html`<p class="apart">${words('chart.severalUnits')}</p>` : omitted}
    ${cards}
    ${all.some(({ isPartial }) => isPartial) ? html`<p class="apart soft">${words('chart.moreValues')}</p>` : omitted}`;
}

/** @type {(tested: Line[]) => unknown} */
const antibiogram = (tested) => card(tested.map(({ isolate, value, flag, mark, notes }) => html`<li class="still">${rowFace({
  title: isolate.antibiotic, note: joined([value, ...notes]), end: mark ? html`<span class="flag">${flag}</span>` : flag,
})}</li>`), { heading: words('chart.susceptibility') });

/**
 * @param {Contents} contents
 * @param {Line} line
 */
function footOf({ file }, line) {
  const [record, ...others] = unique([...ownRecords(line), ...line.history ? [] : line.records, ...(line.antibiogram ?? []).flatMap(ownRecords)]);
  const known = feet.get(file) ?? new Map();
  feet.set(file, known);
  const key = [record, ...others, file.hiddenMarks?.isHidden(record)].join();
  if (!known.has(key)) {
    known.set(key, html`${recordFoot(file, record, [])}${
      others.length ? html`<details><summary>${words('own.sameResult')}</summary>${wholeRecords(file, others)}</details>` : omitted}`);
  }
  return html`<div class="result-foot no-print">${known.get(key)}</div>`;
}

/**
 * @param {Contents} contents
 * @param {string} address
 * @returns {import('./pages.js').Page}
 */
export function resultPage(contents, address) {
  const [, record, place] = address.split(':');
  const line = contents.section('results').lines.filter((each) => ownRecords(each)[0] === record)[Number(place)];
  /** @type {[string, string]} */
  const back = ['results', plainSectionTitle('results')];
  if (!line) return { back, title: words('records.result'), body: nothing(words(contents.phase === 'loading' ? 'chart.loading' : 'own.gone')) };
  const title = resultTitle(line);
  return {
    back,
    title,
    about: joined([title !== line.title && line.title, ...line.hospitals, dateOf(line).replaceAll(' ', '\u00a0')]),
    body: html`
      <section id="result">
        ${valueCard(line)}
        ${hiddenCard(contents.file, ownRecords(line)[0], ...ownRecords(line).slice(1))}
        ${antibiogram(line.antibiogram ?? [])}
        ${otherValues(contents, line)}
        ${line.series?.some((/** @type {Series} */ { isPartial }) => isPartial) ? olderOf(contents, contents.lacks('results')) : omitted}
        ${footOf(contents, line)}
      </section>`,
  };
}
