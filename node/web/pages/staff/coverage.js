// What the officer's pages say about the days that a source of the access log has not delivered.
import { number, stated, words } from '../../words/words.js';

/** @typedef {{ source: string, first: string, last: string, missing_days: number, missing: string[][] }} SourceDays */

const GAPS_SHOWN = 5;
// An extract of Monday may arrive late on Tuesday, and the browser may be in another zone.
const SILENT_AFTER_MS = 3 * 86_400_000;

/**
 * The sentences about a source's gaps, and about its end if it has stopped. None if it is complete.
 * @param {SourceDays} days
 */
export function lacksOf({ source, last, missing, missing_days: count }, now = Date.now()) {
  const gaps = missing.slice(-GAPS_SHOWN).map((gap) => [...new Set(gap.map(stated))].join(' – '));
  const days = (missing.length > GAPS_SHOWN ? ['…', ...gaps] : gaps).join('; ');
  return [
    ...count ? [words('deliveries.missing', { source, count, total: number(count), days })] : [],
    ...now - Date.parse(`${last}T00:00`) > SILENT_AFTER_MS ? [words('deliveries.stopped', { source, last: stated(last) })] : [],
  ];
}
