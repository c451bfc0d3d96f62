// Values over time, drawn with uPlot, which is loaded on demand. A plot is a picture: show a table of its values beside it.
import { locale, number } from '../words/words.js';
import { loadStyle } from './styles.js';

/**
 * @typedef {object} Series
 * @property {number[]} times in seconds since 1970, rising
 * @property {(number | null)[]} values null is a gap
 */

/**
 * @typedef {object} PlotOptions
 * @property {string} label what the plot shows, in words
 * @property {number} [height]
 * @property {{ low?: number, high?: number }} [band] a range that is shaded, such as the usual one of a result
 * @property {boolean} [isFromZero]
 * @property {boolean} [isBars] bars instead of a line, which would not show a value between two gaps
 * @property {boolean} [isCount] the axis has whole numbers only
 */

const DAY_S = 86_400;
const WHOLE_STEPS = [1, 10, 100, 1e3, 1e4, 1e5, 1e6, 1e7].flatMap((power) => [power, 2 * power, 5 * power]);

/** @param {string} name */
const colour = (name) => getComputedStyle(document.documentElement).getPropertyValue(name).trim();

/**
 * @param {unknown} _
 * @param {number[]} ticks
 * @param {number} _axis
 * @param {number} _space
 * @param {number} stepS
 */
function timeLabels(_, ticks, _axis, _space, stepS) {
  /** @type {Intl.DateTimeFormatOptions} */
  const clock = { hour: '2-digit', minute: '2-digit', second: stepS < 60 ? '2-digit' : undefined };
  /** @type {Intl.DateTimeFormatOptions} */
  const date = stepS < 28 * DAY_S ? { day: 'numeric', month: 'short' } : { month: 'short', year: 'numeric' };
  const isLong = (ticks.at(-1) ?? 0) - ticks[0] >= DAY_S;
  const format = new Intl.DateTimeFormat(locale(), stepS >= DAY_S ? date : { ...(isLong && { weekday: 'short' }), ...clock });
  return ticks.map((tick) => format.format(tick * 1000));
}

/**
 * @param {import('../vendor/uplot/uPlot.esm.js')} drawing
 * @param {{ low?: number, high?: number }} band
 */
function shade(drawing, { low, high }) {
  const { ctx, bbox } = drawing;
  const top = high === undefined ? bbox.top : drawing.valToPos(high, 'y', true);
  const bottom = low === undefined ? bbox.top + bbox.height : drawing.valToPos(low, 'y', true);
  ctx.save();
  ctx.fillStyle = colour('--tint');
  ctx.fillRect(bbox.left, top, bbox.width, bottom - top);
  ctx.restore();
}

/**
 * Make a plot that takes the width of its place. `show` gives it other values.
 * @param {Series} series
 * @param {PlotOptions} options
 */
export async function plot(series, { label, height = 200, band, isFromZero = false, isCount = false, isBars = false }) {
  const [{ default: UPlot }] = await Promise.all([import('../vendor/uplot/uPlot.esm.js'), loadStyle('/vendor/uplot/uPlot.min.css')]);
  const element = Object.assign(document.createElement('div'), { className: 'plot' });
  element.setAttribute('role', 'img');
  element.setAttribute('aria-label', label);
  const limits = [band?.low, band?.high, isFromZero ? 0 : undefined].filter((limit) => limit !== undefined);
  const lines = { stroke: () => colour('--line'), width: 1 };
  const axis = { stroke: () => colour('--soft'), grid: lines, ticks: lines };
  const drawing = new UPlot({
    width: 300,
    height,
    padding: [8, 24, 0, 0],
    legend: { show: false },
    cursor: { show: false },
    scales: { y: { range: (_, min, max) => UPlot.rangeNum(Math.min(min ?? 0, ...limits), Math.max(max ?? 1, ...limits, isCount ? 1 : -Infinity), 0.1, true) } },
    axes: [{ ...axis, size: 28, space: 110, values: timeLabels }, { ...axis, ...(isCount && { incrs: WHOLE_STEPS }), values: (_, ticks) => ticks.map(number) }],
    series: [{}, isBars ? { fill: () => colour('--accent'), width: 0, points: { show: false }, paths: UPlot.paths.bars?.({ size: [0.7, 16, 2] }) }
      : { stroke: () => colour('--accent'), width: 2, points: { fill: () => colour('--accent') } }],
    hooks: { drawClear: band ? [(drawn) => shade(drawn, band)] : [] },
  }, [series.times, series.values], element);
  let wasShown = false;
  new ResizeObserver((_, observer) => {
    if (element.clientWidth) {
      wasShown = true;
      drawing.setSize({ width: element.clientWidth, height });
    } else if (wasShown && !element.isConnected) {
      observer.disconnect();
      drawing.destroy();
    }
  }).observe(element);
  return { element, show: (/** @type {Series} */ { times, values }) => drawing.setData([times, values]) };
}
