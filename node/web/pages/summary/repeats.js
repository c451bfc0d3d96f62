// One fact may be in several records: an allergy from a message, from a letter, and from another hospital.
//
// hiding.js hides them together. A line with a `passage` quotes a document's text, and is no fact.
import { words } from '../../words/words.js';
import { allergen } from './allergies.js';
import { dated, isBefore } from './dates.js';
import { momentOf, unique } from './entries.js';
import { summarise } from './summary.js';

/** @typedef {Record<string, any>} Line */

/** @type {(line: Line) => string[]} The line of a result also has the earlier values of its test, and those are other facts. */
const recordsOf = (line) => line.ownRecords ?? line.records;

/**
 * Leave out the results of other times than a result's own, so that no newer one takes its line.
 * @param {string} record
 * @param {import('./contents.js').OpenRecord[]} records
 * @param {string} now
 */
function withoutOtherTimes(record, records, now) {
  const results = records.flatMap((each) => (each.resource?.resourceType === 'Observation' ? { each, time: dated(momentOf(each.resource), now) } : []));
  const own = results.find(({ each }) => each.record === record)?.time;
  const others = new Set(results.filter(({ time }) => own && (isBefore(time, own) || isBefore(own, time))).map(({ each }) => each));
  return records.filter((each) => !others.has(each));
}

/**
 * Return a record, and those that share a line of the chart with it. An allergy counts by its name, whatever the reaction.
 * @param {string} record
 * @param {import('./contents.js').OpenRecord[]} records
 * @param {string} now
 * @returns {string[]}
 */
export function withRepeats(record, records, now) {
  const repeating = summarise(withoutOtherTimes(record, records, now), now).sections.flatMap(({ id, lines }) => {
    /** @type {Line[]} */
    const facts = lines.filter((/** @type {Line} */ { passage }) => passage === undefined);
    const own = facts.filter((line) => recordsOf(line).includes(record));
    if (id !== 'allergies') return own;
    const names = own.filter(({ title }) => title !== words('chart.unnamedAllergy')).map(({ title }) => allergen(title));
    return [...own, ...facts.filter(({ title }) => names.includes(allergen(title)))];
  });
  return unique([record, ...repeating.flatMap(recordsOf)]);
}
