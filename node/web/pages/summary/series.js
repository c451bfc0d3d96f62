// The values of one test over time, and their places in a small plot. A series has one unit: nothing is converted.
import { words } from '../../words/words.js';
import { newestFirst } from './dates.js';
import { grouped, notesOf, statusWords, unique } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */
/** @typedef {{ low?: number, high?: number }} Band */
/**
 * @typedef {object} Point
 * @property {string} when
 * @property {number} at NaN if the date is missing or in the future.
 * @property {number | undefined} number
 * @property {boolean} isLimit The value is only known to be above or below `number`.
 * @property {string} text
 * @property {string} range
 * @property {string} flag
 * @property {string[]} notes
 * @property {string} hospital
 * @property {string} record
 */
/**
 * @typedef {object} Series
 * @property {string} name
 * @property {string} unit
 * @property {Band} band The usual range of the newest value.
 * @property {Point[]} points The newest first.
 * @property {boolean} isPartial More values may be in records that are not open.
 */

export const [WIDTH, HEIGHT] = [88, 30];
const MARGIN = 4;

/** @type {(item: Fhir) => Point} */
const pointOf = ({ when, at, value, range, flag, resource, sampleNotes, hospital, record }) => ({
  when, at, range, flag, hospital, record, number: value.number, isLimit: Boolean(value.comparator), text: value.text,
  notes: unique([resource.status !== 'final' && statusWords(resource.status), ...notesOf(resource), ...sampleNotes ?? []]),
});

/**
 * Return a series for each unit, and for the upper and the lower blood pressure.
 * They are the items of results.js. A blood pressure has its two values as `parts`, each with its LOINC code as
 * `pressure`. `limits` is the usual range as numbers.
 * @param {Fhir[]} items The results of one test.
 * @returns {Series[]}
 */
export function seriesOf(items) {
  const values = items.flatMap((item) => item.parts ?? [item]);
  return [...grouped(values, (/** @type {Fhir} */ { pressure, value }) => `${pressure}|${value.unit}`).values()].map((/** @type {Fhir[]} */ same) => {
    const [newest] = same.sort((a, b) => newestFirst({ at: a.at }, { at: b.at }));
    return {
      name: newest.pressure ? words(`chart.pressure.${newest.pressure}`) : newest.title,
      unit: newest.value.unit, band: newest.limits, points: same.map(pointOf), isPartial: same.some(({ isPartial }) => isPartial),
    };
  });
}

/**
 * Return the points that have a number and a date, the oldest first. `at` is in milliseconds since 1970.
 * @param {Series} series
 */
export const plottable = ({ points }) =>
  points.flatMap(({ number, ...point }) => (number !== undefined && !Number.isNaN(point.at) ? [{ ...point, number }] : [])).reverse();

/**
 * Return the bands and dots of a small plot for the series in the unit of the first; null if it would show nothing.
 * @param {Series[]} all
 * @param {{ width: number, height: number, margin: number }} size
 */
export function smallPlot(all, { width, height, margin } = { width: WIDTH, height: HEIGHT, margin: MARGIN }) {
  const series = all.filter(({ unit }) => unit === all[0].unit);
  const lines = series.map(plottable).filter(({ length }) => length);
  const limits = series.flatMap(({ band }) => [band.low, band.high]).filter((limit) => limit !== undefined);
  // One value is worth a plot only beside its usual range.
  if (!lines.some(({ length }) => length > (limits.length ? 0 : 1))) return null;
  const across = scale(lines.flat().map(({ at }) => at), margin, width - margin, width - margin);
  const up = scale([...lines.flat().map(({ number }) => number), ...limits], height - margin, margin, height / 2);
  return {
    bands: series.map(({ band }) => band).filter(({ low, high }) => low !== undefined || high !== undefined)
      .map(({ low, high }) => ({ top: high === undefined ? 0 : up(high), bottom: low === undefined ? height : up(low) })),
    lines: lines.map((points) => points.map(({ at, number, flag, isLimit, text, when }) => ({ x: across(at), y: up(number), isFlagged: Boolean(flag), isLimit, text, when }))),
  };
}

/**
 * Return the function that puts the least of some values at `from` and the greatest at `to`, or all at `ifEqual`.
 * @param {number[]} values
 * @param {number} from
 * @param {number} to
 * @param {number} ifEqual
 */
function scale(values, from, to, ifEqual) {
  const [least, most] = [values.reduce((a, b) => Math.min(a, b)), values.reduce((a, b) => Math.max(a, b))];
  return (/** @type {number} */ value) => (least === most ? ifEqual : Math.round((from + ((to - from) * (value - least)) / (most - least)) * 10) / 10);
}
