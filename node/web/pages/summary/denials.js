// Entries that say that there is nothing, such as "no known allergy". The page shows one only if its section is complete.
//
// chart/contents.js decides that. A denial from the allergies has `signs`, its reactions in words, and `isHigh`, a high
// criticality. With either, or with a note, it says more than "none".
import { DENIAL_CODES, DENIAL_PATTERN } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { alike, dayWords, hasCode, line, named, notesOf, string, unique } from './entries.js';

/** @typedef {import('./contents.js').Entry & {title: string, signs?: string, isHigh?: boolean}} Denial */

const WORDS = new RegExp(DENIAL_PATTERN, 'i');

/** @param {unknown} concept */
export const isDenial = (concept) => hasCode(concept, ...DENIAL_CODES) || WORDS.test(named(concept));

/** @type {(entry: Denial) => string[]} */
const remarksOf = ({ signs, isHigh, resource }) => unique([signs, isHigh && words('chart.highRisk'), ...notesOf(resource)]);

/** @type {(entry: Denial) => boolean} Whether somebody wrote more than "none", as in "No drug allergy. Latex: anaphylaxis". */
const hasOwnWords = ({ title, resource }) => !WORDS.test(title) && title === string((resource.code ?? resource.medicationCodeableConcept)?.text);

/** @type {(entry: Denial) => boolean} */
export const saysOnlyNone = (entry) => !hasOwnWords(entry) && !remarksOf(entry).length;

/**
 * A line for each hospital's denial, which names the hospital and the day.
 * @param {Denial[]} entries
 */
export const denialLines = (entries) => alike(entries, (/** @type {Denial} */ each) => [each.title, each.hospital, remarksOf(each)]).map((same) => {
  const [first] = same;
  return line(same, {
    // A section's lines are sorted by `rank`, the lowest first.
    title: first.title, rank: 9, isDenial: true, hasOwnWords: hasOwnWords(first), mark: first.isHigh ? 'check' : '',
    notes: [words('chart.statedBy', { hospital: first.hospital, day: dayWords(first.when) }), ...remarksOf(first)],
  });
});
