// The parts of documents and HL7 v2 messages that belong to a section of the summary, unless all their facts became records.
// Nothing in them is interpreted.
import { DOCUMENT_SECTIONS } from '../../js/document_sections.js';
import { flatten, readBlocks } from '../../js/markup.js';
import { SECTIONS } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { newestFirst } from './dates.js';
import { excerptOf, extensionsOf, isMessage, originalOf } from './derived.js';
import { alike, codes as codesOf, hasCode, line, list, string, unique } from './entries.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./elements.js').Fhir} Fhir */
/** @typedef {import('../../js/markup.js').Block} Block */
/** @typedef {{ title: string, blocks: Block[] }} Passage */

/** @type {Record<string, string[]>} */
const SEGMENTS = {
  allergies: ['AL1', 'IAM'], medicines: ['RXO', 'RXE', 'RXD', 'RXG'], problems: ['DG1', 'PRB'], results: ['OBX'], devices: [], procedures: ['PR1'], immunisations: ['RXA'],
};
const FIELD_MAX = 500;

/** @type {(holder: Fhir, depth?: number) => Fhir[]} */
export const sectionsOf = (holder, depth = 0) => (depth > 8 ? [] : list(holder.section).filter(Boolean).flatMap((each) => [each, ...sectionsOf(each, depth + 1)]));

/** @type {(section: Fhir) => Block[]} */
export const sectionBlocks = ({ title, text }) => [string(title), ...readBlocks(string(text?.div))].filter(Boolean);

/** @type {(section: Fhir) => typeof DOCUMENT_SECTIONS[0] | undefined} */
const typeOf = ({ code, title }) => DOCUMENT_SECTIONS.find(({ codes }) => hasCode(code, ...codes))
  ?? DOCUMENT_SECTIONS.find((each) => each.title && new RegExp(each.title, 'i').test(string(title)));

/** @type {(entry: Entry, types: typeof DOCUMENT_SECTIONS, converted: string[]) => Passage[]} */
const inDocument = ({ resource }, types, converted) => sectionsOf(resource).filter((section) => types.some((each) => each === typeOf(section)) && !hasCode(section.code, ...converted)).map((section) => ({
  title: unique([string(section.title), string(resource.title)]).join(', ') || words('chart.note'),
  blocks: [...readBlocks(string(section.text?.div)), ...sectionsOf(section).flatMap(sectionBlocks)],
}));

/** @type {(entry: Entry, names: string[]) => Passage[]} The segments with these names and their notes, each with its filled fields. */
function inMessage(entry, names) {
  if (!isMessage(entry)) return [];
  const { text = '' } = entry;
  let isWanted = false;
  const lines = text.split('\n').map((segment) => segment.split(text[3])).flatMap(([name, ...fields]) => {
    isWanted = name === 'NTE' ? isWanted : names.includes(name);
    const filled = fields.slice(name === 'OBX' ? 2 : 0).filter(Boolean).map((each) => (each.length > FIELD_MAX ? `${each.slice(0, FIELD_MAX)}…` : each));
    return isWanted ? [filled.join(' | ')] : [];
  });
  return lines.length ? [{ title: words('chart.message'), blocks: [lines.join('\n')] }] : [];
}

/**
 * Return the codes of a document's lists that are converted, if its excerpts say that its gap is in another section.
 * @param {Entry[]} excerpts
 * @param {string[]} resourceTypes
 */
function convertedLists(excerpts, resourceTypes) {
  const codesIn = (/** @type {Entry[]} */ some) => some.flatMap(({ resource }) => codesOf(resource.type));
  const withGap = codesIn(excerpts.filter(({ resource }) => extensionsOf(resource, 'unconverted').some(({ valueCode }) => resourceTypes.includes(valueCode))));
  return withGap.length && !excerpts.some(({ isPartial }) => isPartial) ? codesIn(excerpts).filter((code) => !withGap.includes(code)) : [];
}

/**
 * Return a line for each passage about the subject of a section.
 * @param {string} id
 * @param {Entry[]} entries All that are not withdrawn.
 */
export function passages(id, entries) {
  const segments = SEGMENTS[id];
  if (!segments) return [];
  const { categories, types: resourceTypes } = SECTIONS[id];
  const types = DOCUMENT_SECTIONS.filter((each) => categories.includes(each.category) && !each.types.includes('FamilyMemberHistory'));
  /** @type {(entry: Entry) => string[]} Outside a vaccination message, RXA is a dose of a medicine. */
  const segmentsOf = ({ unconverted }) => (id === 'medicines' && unconverted?.includes('MedicationAdministration') ? [...segments, 'RXA'] : segments);
  const documents = entries.filter(({ type }) => ['Composition', ''].includes(type));
  const excerpts = entries.filter(excerptOf);
  const convertedIn = (/** @type {Entry} */ { record }) => convertedLists(excerpts.filter((each) => originalOf(each) === record), resourceTypes);
  const found = documents.filter(({ unconverted }) => resourceTypes.some((type) => unconverted?.includes(type) ?? true))
    .flatMap((entry) => [...inDocument(entry, types, convertedIn(entry)), ...inMessage(entry, segmentsOf(entry))].map((each) => ({ ...entry, ...each, passage: flatten(each.blocks) })));
  return alike(found, (/** @type {typeof found[0]} */ { title, passage, hospital }) => [title, passage, hospital])
    .sort(([a], [b]) => newestFirst(a, b) || a.record.localeCompare(b.record)).map((same) => {
      const [{ title, passage, blocks, isOutdated }] = same;
      const stressed = isOutdated ? [words('chart.outdated')] : [];
      return line(same, { title, passage, blocks, mark: 'check', stressed, notes: [...stressed, words('chart.passage')] });
    });
}
