// A culture is one line for each organism, with a table of its susceptibilities.
//
// An isolate is an organism that grew in a culture. Each antibiotic that was tested on it is a result of its own.
// results.js makes a line for each, and `withAntibiograms` moves those into the `antibiogram` of the organism's line.
// `order` is the laboratory's number for the order. `ownRecords` are a line's records without its earlier values.
import { words } from '../../words/words.js';
import { extensionsOf, partOf } from './derived.js';
import { day, grouped, hasCode, list, named, string, unique } from './entries.js';
import { testName } from './specimens.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./elements.js').Fhir} Fhir */
/** @typedef {Record<string, any>} Line */
/** @typedef {{ organism: string, antibiotic: string, order: string, parent?: string }} Isolate `parent` is the record of the organism. */

/** @type {(source: Fhir) => string} "susceptible", "intermediate" or "resistant"; else empty. */
export function susceptibilityOf({ interpretation }) {
  const code = ['R', 'I', 'S'].find((each) => list(interpretation).some((concept) => hasCode(concept, each)));
  return code ? words(`chart.flag.${code}`) : '';
}

/**
 * Return a function that tells which organism a result was tested on, if it is a susceptibility.
 * @param {Entry[]} observations
 * @param {import('./stays.js').Find} find
 * @returns {(entry: Entry) => Isolate | undefined}
 */
export function isolateFinder(observations, find) {
  const byResource = new Map(observations.map((entry) => [/** @type {Fhir | undefined} */ (entry.resource), entry]));
  const parents = new Map(observations.flatMap((entry) => list(entry.resource.hasMember).map((each) => [find(entry, each), entry])));
  const parentOf = (/** @type {Entry} */ entry) => parents.get(entry.resource) ?? byResource.get(find(entry, list(entry.resource.derivedFrom)[0]));
  const organismOf = (/** @type {Entry | undefined} */ entry) => named(entry?.resource.valueCodeableConcept) || string(entry?.resource.valueString);
  return (entry) => {
    const [stated] = extensionsOf(entry.resource, 'isolate');
    if (stated) {
      const [organism, antibiotic, order] = ['organism', 'test', 'order'].map((name) => string(partOf(stated, name).valueString));
      return { organism, antibiotic, order };
    }
    // Records that were converted without the extension have the organism only in their name.
    // For example: "Ampicillin (for: Escherichia coli)".
    const [antibiotic, inName] = testName(entry.resource.code).split(' (for: ');
    if (inName) return { organism: inName.slice(0, -1), antibiotic, order: '' };
    const nearest = susceptibilityOf(entry.resource) ? parentOf(entry) : undefined;
    // A panel may stand between the organism and its results.
    const parent = nearest && [nearest, parentOf(nearest)].find(organismOf);
    return parent && { organism: organismOf(parent), antibiotic, order: '', parent: parent.record };
  };
}

// Whether a line names the organism of a tested antibiotic. The surest link decides: the record, the order, or the day.
/** @type {(culture: Line, tested: Line) => boolean} */
function isCultureOf(culture, { isolate, hospitals, when }) {
  if (!culture.hospitals.includes(hospitals[0]) || !culture.value.split('\n').includes(isolate.organism)) return false;
  if (isolate.parent) return culture.ownRecords.includes(isolate.parent);
  return isolate.order ? culture.order === isolate.order : day(culture.when) === day(when);
}

/**
 * Move the lines of susceptibilities into the line of their organism.
 * @param {Line[]} lines
 * @returns {Line[]}
 */
export function withAntibiograms(lines) {
  const others = new Set(lines.filter(({ isolate }) => !isolate));
  const keyOf = (/** @type {Line} */ { isolate, hospitals, when }) => [hospitals[0], isolate.organism, isolate.parent || isolate.order || when].join('\n');
  const cultures = [...grouped(lines.filter(({ isolate }) => isolate), keyOf).values()].map((/** @type {Line[]} */ tested) => {
    const [first] = tested.sort((a, b) => a.isolate.antibiotic.localeCompare(b.isolate.antibiotic));
    const fitting = [...others].filter((each) => isCultureOf(each, first));
    // Under a line with two organisms, or with a guessed specimen, the table would mislead.
    const culture = fitting.length === 1 && fitting[0].value === first.isolate.organism ? fitting[0] : undefined;
    if (culture) others.delete(culture);
    /** @type {Line} */
    const head = culture ?? { ...first, title: words('chart.susceptibility'), value: first.isolate.organism, flag: '', notes: [] };
    const all = [head, ...tested];
    return {
      ...head, antibiogram: tested, isProse: true, group: '', history: undefined,
      rank: Math.min(...all.map(({ rank }) => rank)),
      mark: ['danger', 'abnormal', 'check'].find((mark) => all.some((each) => each.mark === mark)) ?? '',
      records: unique(all.flatMap(({ records }) => records)),
    };
  });
  return [...others, ...cultures];
}
