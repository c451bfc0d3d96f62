// The plots of a result: a small one beside its line, and a full one with a table for each unit.
import { words } from '../../words/words.js';
import { plot } from '../plot.js';
import { HEIGHT, plottable, smallPlot, WIDTH } from '../summary/series.js';
import { momentWords } from '../summary/timing.js';
import { html, omitted, svg } from '../template.js';
import { troubleWords } from '../view.js';

/** @typedef {import('../summary/series.js').Series} Series */

const DAY_S = 86_400;
const DOTS_MAX = 12;

/**
 * The line says the same in words, and its title opens the same as a tap on the plot.
 * @param {Series[]} series
 * @param {() => void} open
 */
export function sparkline(series, open) {
  const shape = smallPlot(series);
  if (!shape) return omitted;
  const bands = shape.bands.map(({ top, bottom }) => svg`<rect y=${top} width=${WIDTH} height=${Math.max(1, bottom - top)}></rect>`);
  const lines = shape.lines.map((dots) => svg`<polyline points=${dots.map(({ x, y }) => `${x},${y}`).join(' ')}></polyline>${
    dots.map(({ x, y, isFlagged, isLimit }, place) => svg`<circle cx=${x} cy=${y} r=${place === dots.length - 1 ? 3 : dots.length > DOTS_MAX ? 0 : 1.5} class="${
      isFlagged ? 'flagged' : ''} ${isLimit ? 'limit' : ''}"></circle>`)}`);
  return html`<svg class="sparkline" viewBox="0 0 ${WIDTH} ${HEIGHT}" aria-hidden="true" @click=${open}>${bands}${lines}</svg>`;
}

/**
 * @param {Series} series
 * @param {string} label
 */
function fullPlot(series, label) {
  const points = plottable(series);
  if (!points.length) return omitted;
  const place = Object.assign(document.createElement('div'), { className: 'full-plot' });
  const { low, high } = series.band;
  const band = low === undefined && high === undefined ? undefined : series.band;
  const times = points.map(({ at }) => at / 1000);
  // Without room at both ends, the axis of a single value would run years into the future.
  const room = (times[times.length - 1] - times[0]) / 30 || 2 * DAY_S;
  plot({ times: [times[0] - room, ...times, times[times.length - 1] + room], values: [null, ...points.map(({ number }) => number), null] }, { label, band })
    .then(({ element }) => place.append(element), (error) => place.append(troubleWords(error)));
  return [place, band ? html`<p class="soft">${words('chart.band')}</p>` : omitted];
}

/** @param {Series} series */
const tableOf = ({ points, unit }) => html`<table>
  <thead><tr>${['records.when', 'records.result', 'records.usual'].map((key) => html`<th scope="col">${words(key)}</th>`)}</tr></thead>
  <tbody>${points.map(({ when, text, range, flag, notes, hospital }) => html`<tr>
    <th scope="row">${momentWords(when) || words('records.undated')}<div class="soft">${hospital}</div></th>
    <td><strong>${text} ${unit}</strong> ${flag ? html`<span class="mark">${flag}</span>` : omitted}${notes.map((note) => html`<div class="soft">${note}</div>`)}</td>
    <td>${range}</td></tr>`)}</tbody></table>`;

/** @param {Series[]} all */
export const fullPlots = (all) => html`<div class="history stack">
  ${new Set(all.map(({ unit }) => unit)).size > 1 ? html`<p>${words('chart.severalUnits')}</p>` : omitted}
  ${all.some(({ isPartial }) => isPartial) ? html`<p>${words('chart.moreValues')}</p>` : omitted}
  ${all.map((series) => {
    const label = series.unit ? `${series.name}, ${series.unit}` : series.name;
    return html`<section><h3>${label}</h3>${fullPlot(series, label)}${tableOf(series)}</section>`;
  })}</div>`;
