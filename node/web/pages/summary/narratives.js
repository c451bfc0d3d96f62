// The text that a sender has attested beside its coded entries. The newest is one click away, and in sight if the entries cannot be trusted.
//
// An excerpt is a record with a part of an original's text (derived.js). It is in sight if some of its facts became no
// records, or if it is the newest of a sender with a nameless or contradicted entry, unless passages.js quotes it.
// An 'also-sent' excerpt has text that came with a fact, but fits none of its elements.
import { LIST_SECTIONS, SECTIONS } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { isBefore } from './dates.js';
import { contradictsNarrative, excerptOf, extensionsOf, isDerived, omissionOf, originalOf, senderOf } from './derived.js';
import { alike, grouped, hasCode, inOrderOfAge, line, list, writtenName } from './entries.js';
import { written } from './notes.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {Record<string, any>} Line */

/** @type {(entry: Entry) => boolean} */
const isNameless = ({ resource }) => isDerived(resource) && !resource.medicationReference && !writtenName(resource.code ?? resource.medicationCodeableConcept);

/** @type {(excerpt: Entry) => boolean} */
const isAlsoSent = (excerpt) => excerptOf(excerpt) === 'also-sent';

/** @type {(excerpt: Entry & Line) => unknown[]} Only its title says with which fact a text was sent. */
const wordsOf = (excerpt) => [excerpt.text, excerpt.hospital, isAlsoSent(excerpt) && excerpt.title];

/** @type {(excerpts: Entry[], about: (text: string) => Line) => Line[]} */
const linesOf = (excerpts, about) => alike(excerpts.map(written).sort(inOrderOfAge), wordsOf)
  .map((same) => line(same, { title: same[0].title, blocks: same[0].blocks, ...about(same[0].text) }));

/**
 * Return a section's narratives: those `inSight`, and the `folded` ones.
 * @param {string} id
 * @param {Entry[]} entries All that are not withdrawn.
 * @param {Line[]} quoted The passages of originals that the summary has in sight.
 */
export function narrativesOf(id, entries, quoted) {
  const { types } = SECTIONS[id];
  const excerpts = entries.filter(excerptOf).sort(inOrderOfAge);
  /** @type {Entry[][]} */
  const bySender = [...grouped(excerpts.filter((each) => excerptOf(each) === id), senderOf).values()];
  // A list replaces the earlier ones. But only an earlier text may have an earlier report.
  const isList = LIST_SECTIONS.includes(id);
  const newest = bySender.flatMap((same) => same.filter((each) => !isList || !isBefore(each, same[0])));
  const doubted = new Set(entries.filter((each) => isList && types.includes(each.type) && !omissionOf(each) && (contradictsNarrative(each) || isNameless(each))).map(senderOf));
  const hasGap = (/** @type {Entry} */ { resource }) => extensionsOf(resource, 'unconverted').some(({ valueCode }) => types.includes(valueCode));
  // The excerpt of a message has no section code.
  const isQuoted = (/** @type {Entry} */ excerpt) => quoted.some(({ records, codes }) => records.includes(originalOf(excerpt))
    && (!excerpt.resource.type?.coding || hasCode(excerpt.resource.type, ...codes)));
  const inSight = excerpts.filter((each) => (hasGap(each) || (doubted.has(senderOf(each)) && newest.includes(each))) && !isQuoted(each));
  // Only such an excerpt has an allergy's sensitive reaction.
  const alsoSent = excerpts.filter((each) => id === 'allergies' && isAlsoSent(each) && hasCode(list(each.resource.category).at(-1), id));
  return {
    inSight: [
      ...linesOf(alsoSent, (value) => ({ value })),
      ...linesOf(inSight, (passage) => ({ passage, mark: 'check', notes: [words('chart.passage')] })),
    ],
    folded: linesOf(newest.filter((each) => !inSight.includes(each)), () => ({})),
  };
}
