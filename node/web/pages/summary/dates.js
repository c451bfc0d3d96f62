// When an entry happened. Age counts from today. An entry without a date, or with a future one, is neither older nor newer than any other.

/**
 * @typedef {object} Dated
 * @property {string} when As the hospital wrote it.
 * @property {number} at The first moment that `when` can mean, in milliseconds. NaN if it is missing, unreadable or in the future.
 * @property {number} until The last one: "2026" lasts a year.
 * @property {boolean} isFuture
 */

const DAY_MS = 86_400_000;
// Clocks differ a little, and a day begins up to 14 hours earlier than in UTC.
const [CLOCK_MS, ZONE_MS] = [600_000, 14 * 3_600_000];
/** @type {Record<number, number>} The days that a date of so many characters lasts at most. */
const DAYS = { 4: 366, 7: 31, 10: 1 };

/**
 * @param {string} when
 * @param {string} now
 * @returns {Dated}
 */
export function dated(when, now) {
  const [first, days] = [/^\d{4}(-\d\d|$)/.test(when) ? Date.parse(when) : NaN, DAYS[when.length] ?? 0];
  const isFuture = first > Date.parse(now) + (days ? ZONE_MS : CLOCK_MS);
  const at = isFuture ? NaN : first;
  return { when, at, until: at + Math.max(0, days * DAY_MS - 1), isFuture };
}

/** @type {(a: Dated, b: Dated) => boolean} Whether `a` is certainly older than `b`. */
export const isBefore = (a, b) => a.until < b.at;

/** @type {(entry: Dated, now: string) => number} The least age in years. NaN if it is unknown, so every comparison with it fails. */
export const yearsOld = ({ until }, now) => (Date.parse(now) - until) / (365.25 * DAY_MS);

/** @type {(a: {at: number}, b: {at: number}) => number} Entries of unknown age come last. */
export const newestFirst = (a, b) => Number(Number.isNaN(a.at)) - Number(Number.isNaN(b.at)) || b.at - a.at || 0;
