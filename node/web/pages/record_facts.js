// A FHIR resource as labelled facts in words. What has no words here is counted, so that the page can point to the source.
//
// whole_record.js draws these facts. A label gets its text in one of two ways:
// * From `chartWords`, so that a record and the chart say the same. That text replaces all elements of the label, and
//   they are not counted.
// * Otherwise from the elements that `ELEMENTS` lists for it. `qualifier` and `alsoSent` list none: only `chartWords`
//   fills them, and their rows give them a place in the order.
import { readBlocks } from '../js/markup.js';
import { blocksOfFile, plainText, textOf } from '../js/note_text.js';
import { hasWords, words } from '../words/words.js';
import { dosageOf } from './summary/dosage.js';
import { Elements, numberWords, quantityWords, rangeWords, ratioWords } from './summary/elements.js';
import { alsoSentOf, isWithdrawn, list, named, qualifiersOf, string, unique } from './summary/entries.js';
import { ingredientsOf, medicineName, MEDICINES } from './summary/medicines.js';
import { specimenNotes } from './summary/specimens.js';
import { momentWords, periodWords } from './summary/timing.js';
import { judge, measured } from './summary/values.js';

/** @typedef {import('./summary/elements.js').Fhir} Fhir */
/** @typedef {import('./summary/contents.js').Entry} Entry */
/** @typedef {(entry: Entry, reference: any) => Fhir | undefined} Find */
/** @typedef {{label: string, texts: import('../js/markup.js').Block[], parts: Fact[]}} Fact */

/** For each label, in the order of the page: its elements, without the type that FHIR adds to the name of a choice. */
const ELEMENTS = {
  what: 'code vaccineCode title name deviceName substance device event detail',
  qualifier: '',
  medicine: 'medication',
  ingredients: 'ingredient',
  form: 'form',
  forbidden: 'doNotPerform',
  result: 'value dataAbsentReason',
  flag: 'interpretation',
  range: 'referenceRange',
  dose: 'dosageInstruction dosage doseQuantity',
  reaction: 'manifestation complication',
  severity: 'severity seriousness stage',
  risk: 'criticality',
  status: 'status docStatus clinicalStatus lifecycleStatus',
  certainty: 'verificationStatus',
  statusReason: 'statusReason',
  intent: 'intent',
  reported: 'reported',
  reason: 'reasonCode reasonReference diagnosis suspectEntity',
  conclusion: 'conclusion conclusionCode summary outcome',
  kind: 'type class category',
  when: 'effective occurrence performed period date whenHandedOver timing',
  began: 'onset',
  ended: 'abatement',
  last: 'lastOccurrence',
  prescribed: 'authoredOn',
  recorded: 'recordedDate recorded dateAsserted issued created',
  born: 'birthDate',
  sex: 'gender',
  died: 'deceased',
  site: 'bodySite site',
  route: 'route exposureRoute',
  method: 'method',
  sample: 'specimen',
  amount: 'quantity',
  lot: 'lotNumber serialNumber udiCarrier',
  maker: 'manufacturer',
  about: 'subject patient',
  focus: 'focus relationship',
  by: 'requester performer recorder asserter author informationSource participant',
  place: 'location serviceProvider custodian',
  members: 'result hasMember',
  note: 'note comment description',
  alsoSent: '',
  file: 'content presentedForm',
  text: 'text',
};
const LABELS = new Map(Object.entries(ELEMENTS).flatMap(([label, names]) => names.split(' ').filter(Boolean).map((name) => [name, label])));
const CHOICE = /(CodeableConcept|Reference|DateTime|Instant|Period|Quantity|Range|Ratio|String|Boolean|Integer|Age|Time|Date)$/;
// These elements hold further elements. Each value becomes a nested list of facts, down to `DEPTH_MAX` levels.
const PARTS = ['component', 'reaction', 'section', 'condition', 'provision', 'activity', 'detail'];
// These serve programs: they tell a reader nothing that the other elements do not.
// `letterhead` is not FHIR: js/cda.js and js/hl7_text.js add it for the view of a letter.
const TECHNICAL = ['resourceType', 'id', 'meta', 'identifier', 'language', 'contained', 'encounter', 'entry', 'letterhead'];
const DEPTH_MAX = 6;

/** @param {string} code */
function codeWords(code) {
  const known = [`status.${code}`, `fact.code.${code}`].find(hasWords);
  return known ? words(known) : code;
}

/** @param {Fhir} name */
const nameWords = (name) => string(name.text) || [...list(name.prefix), ...list(name.given), name.family].map(string).filter(Boolean).join(' ');

/** @type {(value: Fhir) => any} The one element that a part such as a participant or a stage is about. */
const wrappedIn = (value) => value.actor ?? value.individual ?? value.location ?? value.condition ?? value.instance ?? value.summary ?? value.carrierHRF;

/**
 * Return the words for a value of any type, by its form; empty if the page has none.
 * @param {any} value
 * @param {(reference: Fhir) => Fhir | undefined} follow
 * @returns {string}
 */
function valueWords(value, follow) {
  if (typeof value === 'boolean') return words(value ? 'records.yes' : 'records.no');
  if (typeof value === 'number') return numberWords(value);
  if (typeof value === 'string') return (/^\d{4}-\d\d/.test(value) && momentWords(value)) || codeWords(value.trim());
  if (!value || typeof value !== 'object' || Array.isArray(value)) return '';
  if (value.div) return plainText(string(value.div));
  if (value.attachment || value.contentType) {
    const { data, contentType, title } = value.attachment ?? value;
    return (string(data) && textOf(data, string(contentType))) || [string(title), words('whole.inFile')].filter(Boolean).join(': ');
  }
  if (value.family || value.given) return nameWords(value);
  if (value.reference) return string(value.display) || titleOf(follow(value));
  const inner = wrappedIn(value);
  // Unwrap one level only. A wrapper inside a wrapper is not followed.
  if (inner && !wrappedIn(inner)) return valueWords(inner, follow);
  // The value does not name its type, so the first reader that finds words wins.
  const amount = [quantityWords, rangeWords, ratioWords, periodWords].map((toWords) => Elements.read(value, [], toWords)).find(Boolean);
  return amount || codeWords(named(value) || string(value.display) || string(value.name) || string(value.code));
}

/** @type {(value: any, text: string) => Fact['texts']} The blocks of a narrative or a letter; of any other value, its text. */
function withTables(value, text) {
  const { data, contentType } = value.attachment ?? value;
  const blocks = value.div ? readBlocks(string(value.div)) : blocksOfFile(string(data), string(contentType));
  return blocks.length ? blocks : [text];
}

/** @param {Fhir | undefined} resource */
function titleOf(resource) {
  if (!resource) return '';
  const [name] = list(resource.name);
  const value = measured(resource);
  const title = string(name) || (name && nameWords(name)) || named(resource.code) || named(list(resource.type)[0]);
  if (title && isWithdrawn({ resource })) return `${title}: ${codeWords('entered-in-error')}`;
  return title && value ? `${title}: ${value.text} ${value.unit}`.trim() : title;
}

/**
 * The facts that the chart also shows, in the chart's words.
 * @param {Fhir} element
 * @param {Entry} entry
 * @param {Find} find
 * @returns {Record<string, string | false | undefined>}
 */
function chartWords(element, entry, find) {
  const value = measured(element);
  const specimen = find(entry, element.specimen);
  const { range, flag } = judge(element, value ?? { unit: '' });
  return {
    result: value ? `${value.written ?? value.text} ${value.unit}`.trim() : '',
    qualifier: qualifiersOf(element.code).join(', '),
    ingredients: ingredientsOf(element, entry, find).join(' / '),
    range,
    flag,
    alsoSent: alsoSentOf(element).join('; '),
    sample: [titleOf(specimen), ...specimenNotes(specimen)].filter(Boolean).join(' · '),
    // Only the summary can tell whether a medicine is current.
    status: MEDICINES.includes(element.resourceType) && element.status === 'active' && words('chart.activeAt', entry),
    dose: dosageOf(element, entry.now).text,
    medicine: (element.medicationReference || element.medicationCodeableConcept) && (medicineName({ ...entry, resource: element }, find).name || words('chart.unnamedMedicine')),
  };
}

/**
 * Return an entry's facts, and how many of its elements only the source shows.
 * @param {Entry} entry
 * @param {Find} find
 * @returns {{facts: Fact[], unsaid: number}}
 */
export function factsOf(entry, find) {
  let unsaid = 0;
  /** @type {(value: any) => string} */
  const say = (value) => valueWords(value, (reference) => find(entry, reference));

  /** @type {(element: Fhir, depth: number) => Fact[]} */
  function factsIn(element, depth) {
    const ofChart = chartWords(element, entry, find);
    /** @type {Map<string, Fact['texts']>} */
    const found = new Map(Object.keys(ELEMENTS).map((label) => [label, list(ofChart[label] || null)]));
    /** @type {Fact[]} */
    const parts = [];
    for (const [name, values] of Object.entries(element)) {
      const label = LABELS.get(name) ?? LABELS.get(name.replace(CHOICE, '')) ?? '';
      if (TECHNICAL.includes(name) || ofChart[label] || (name === 'text' && isGenerated(element, values))) continue;
      // Skip the extensions with HL7 v2 text that `alsoSent` already shows. Every other value passes this filter.
      for (const value of list(values).filter((extension) => !alsoSentOf({ extension }).length)) {
        // A value becomes a nested part, or else a text, or else it is counted. A reference is a text, never a part.
        const inner = PARTS.includes(name) && depth < DEPTH_MAX && value && typeof value === 'object' && !value.reference && !value.display ? factsIn(value, depth + 1) : [];
        const text = label && say(value);
        if (inner.length) parts.push({ label: words(name === 'reaction' ? 'fact.reaction' : 'fact.part'), texts: [], parts: inner });
        else if (text) found.get(label)?.push(...withTables(value, text));
        // A reference without a name says only whose record this is.
        else if (label !== 'about') unsaid += 1;
      }
    }
    const own = [...found].filter(([, texts]) => texts.length);
    return [...own.map(([label, texts]) => ({ label: words(`fact.${label}`), texts: ['text', 'file', 'members'].includes(label) ? texts : unique(texts), parts: [] })), ...parts];
  }

  return { facts: factsIn(entry.resource, 0), unsaid };
}

/**
 * Whether a narrative only repeats a resource's elements.
 * @param {Fhir} element
 * @param {any} narrative
 */
const isGenerated = (element, narrative) => Boolean(element.resourceType) && narrative?.status === 'generated';
