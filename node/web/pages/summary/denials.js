// Entries that say that there is nothing, such as "no known allergy". The page shows one only if its section is complete.
import { words } from '../../words/words.js';
import { alike, dayWords, hasCode, line, named, notesOf } from './entries.js';

/** @typedef {import('./contents.js').Entry} Entry */

// SNOMED CT, and the International Patient Summary.
const CODES = ['716186003', '160244002', '409137002', '428607008', '429625007', '428197003', '716184000', '1003774007', '787481004', '160245001',
  'no-known-allergies', 'no-known-medication-allergies', 'no-known-environmental-allergies', 'no-known-food-allergies', 'no-known-medications', 'no-known-problems'];
const WORDS = /^(nk[def]?a|none( known)?|nil known|no known (\w+ ){1,3}allerg(y|ies)|no (known |current |active )*(allerg(y|ies)|medications|problems)( known)?|keine( bekannten?)?( \w*allergien?)?( bekannt)?)\.?$/i;

/** @param {unknown} concept */
export const isDenial = (concept) => hasCode(concept, ...CODES) || WORDS.test(named(concept));

/**
 * A line for each hospital's denial, which names the hospital and the day.
 * @param {(Entry & {title: string})[]} entries
 */
export const denialLines = (entries) => alike(entries, (/** @type {typeof entries[0]} */ { title, hospital, resource }) => [title, hospital, notesOf(resource)])
  .map((same) => line(same, { title: same[0].title, rank: 9, isDenial: true, notes: [
    words('chart.statedBy', { hospital: same[0].hospital, day: dayWords(same[0].when) }), ...notesOf(same[0].resource)] }));
