// Where the stays and looks of a case lie on a timeline. Places are percent of its width, and days are the browser's.

/**
 * @typedef {{ start: string, end: string | null, department: string, staff: string }} Stay
 * @typedef {{ from: number, width: number }} Span
 */

// Each night is shaded from midnight to this hour, unless the timeline has more than `DAYS_SHADED` days. At most
// `DAYS_NAMED` days get a label.
const NIGHT_ENDS = 5;
const DAYS_NAMED = 6;
const DAYS_SHADED = 62;

/**
 * A full hour of a day, some days after that of a moment. Not every day has 24 hours.
 * @param {number} moment
 * @param {number} days
 */
function hourOf(moment, days, hour = 0) {
  const date = new Date(moment);
  return new Date(date.getFullYear(), date.getMonth(), date.getDate() + days, hour).getTime();
}

/**
 * The whole days around some looks: two before the first, and one after the last.
 * @param {string[]} times the oldest first
 */
export function scaleOf(times) {
  const [from, until] = [hourOf(Date.parse(times[0]), -2), hourOf(Date.parse(times[times.length - 1]), 2)];
  const days = Array.from({ length: Math.round((until - from) / 86_400_000) }, (_, at) => hourOf(from, at));
  const placeOf = (/** @type {number} */ moment) => 100 * Math.min(1, Math.max(0, (moment - from) / (until - from)));
  /** @type {(start: number, end: number) => Span} */
  const spanOf = (start, end) => ({ from: placeOf(start), width: placeOf(end) - placeOf(start) });
  return {
    placeOf,
    nights: days.length > DAYS_SHADED ? [] : days.map((start) => spanOf(start, hourOf(start, 0, NIGHT_ENDS))),
    days: days.filter((_, at) => at % Math.ceil(days.length / DAYS_NAMED) === 0).map((start) => ({ start, place: placeOf(start) })),
    /**
     * The stays that reach into these days, each once.
     * @param {Stay[]} stays
     */
    bandsOf: (stays) => [...new Map(stays.map((stay) => [JSON.stringify(stay), stay])).values()]
      .map((stay) => ({ stay, ...spanOf(Date.parse(stay.start), stay.end ? Date.parse(stay.end) : until) }))
      .filter(({ width }) => width > 0),
  };
}
