// One fact may be in several records: an allergy from a message, from a letter, and from another hospital.
//
// hiding.js hides them together. A line with a `passage` quotes a document's text, and is no fact.
import { words } from '../../words/words.js';
import { allergen } from './allergies.js';
import { unique } from './entries.js';
import { summarise } from './summary.js';

/** @typedef {Record<string, any>} Line */

/**
 * Return a record, and those that share a line of the chart with it. An allergy counts by its name, whatever the reaction.
 * @param {string} record
 * @param {import('./contents.js').OpenRecord[]} records
 * @param {string} now
 * @returns {string[]}
 */
export function withRepeats(record, records, now) {
  const repeating = summarise(records, now).sections.flatMap(({ id, lines }) => {
    /** @type {Line[]} */
    const facts = lines.filter((/** @type {Line} */ { passage }) => passage === undefined);
    const own = facts.filter((line) => line.records.includes(record));
    if (id !== 'allergies') return own;
    const names = own.filter(({ title }) => title !== words('chart.unnamedAllergy')).map(({ title }) => allergen(title));
    return [...own, ...facts.filter(({ title }) => names.includes(allergen(title)))];
  });
  return unique([record, ...repeating.flatMap((line) => line.records)]);
}
