// A medicine's dosage in words, for the summary, the lists and the printout.
//
// `dosageOf` makes the text that people read. It reads through `Elements` (elements.js), which reports each element
// that was not put into words. `regimenOf` makes a text that is only compared, so that two wordings of one dose are
// equal.
// `isDerived` (derived.js) means that the node has converted the resource from a message or a document.
import { DAILY_FREQUENCIES, WRITTEN_DOSE_PATTERN } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { isDerived } from './derived.js';
import { Elements, numberWords, quantityWords, rangeWords, ratioWords, unknownNames } from './elements.js';
import { codes, list, named, numeric, string, unique, wordsIn } from './entries.js';
import { momentWords, phaseOf, timingWords } from './timing.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

// The largest dose without a unit that is read as a number of tablets or capsules.
const COUNT_MAX = 2;
const FREQUENCIES = new Map(Object.entries(DAILY_FREQUENCIES));
// A unit that only counts pieces: "tab", "{tablets}", "Tabletten", "capsule".
const COUNTED_UNIT = /^\{?(tab(lets?|letten?)?|tbl|cap(sules?)?)\}?$/i;
// What surrounds a name or a code in a table's cell: "medication: " before it, or ", [rxnorm: 198371]" after it.
const IDENTIFYING_HEADING = /^((medication|medicine|material|drug|product|generic|name|rxnorm|code|status)[a-z ]*: )+|,? \[rxnorm: \d+\]$/g;
// C38288 is the NCI Thesaurus code for the oral route.
const BY_MOUTH = /^(oral( route( of administration)?)?|by mouth|po|c38288)$/i;

/**
 * @param {Fhir} resource
 * @returns {any[]}
 */
export const dosagesIn = (resource) => [...list(resource.dosageInstruction), ...list(resource.dosage)];

/**
 * The dose and the rate. An administration has them in the dosage itself.
 * `one`, `each` and `inner` put an element into words, and mark it as read. `inner` is for one with elements of its
 * own. A third argument is the key of a sentence around the words: 'dose.rate' is "at a rate of {text}". `peek` gets
 * an element without marking it, and `skip` marks it without words.
 * @param {Elements} holder
 */
const amountWords = (holder) => [
  holder.inner('dose', quantityWords), holder.inner('doseQuantity', quantityWords), holder.inner('doseRange', rangeWords),
  holder.inner('rateQuantity', quantityWords, 'dose.rate'), holder.inner('rateRange', rangeWords, 'dose.rate'), holder.inner('rateRatio', ratioWords, 'dose.rate'),
].filter(Boolean).join(', ');

/**
 * Several entries state one dose in several ways, such as ordered and calculated. They never add up.
 * @param {Elements} dosage
 */
function doseWords(dosage) {
  /** @type {Map<string, string[]>} */
  const kinds = new Map();
  dosage.inner('doseAndRate', (entry) => {
    const [amount, kind] = [amountWords(entry), entry.one('type', named)];
    if (amount) kinds.set(amount, [...kinds.get(amount) ?? [], kind]);
    return amount;
  });
  const [first, ...others] = [...kinds].map(([amount, all]) => (kinds.size > 1 && all.some(Boolean) ? `${amount} (${unique(all).join(', ')})` : amount));
  return others.length ? words('dose.alsoAs', { first, others: others.join(', ') }) : first;
}

/** @param {Elements} dosage */
function neededWords(dosage) {
  if (dosage.peek('asNeededBoolean') === false) dosage.skip('asNeededBoolean');
  return [dosage.one('asNeededBoolean', (is) => (is === true ? words('chart.asNeeded') : '')), dosage.one('asNeededCodeableConcept', named, 'dose.neededFor')];
}

/**
 * The sender's text does not replace the other elements: it often lacks the maximum or the dates.
 * The result is the text, and in brackets the parts that it does not already say. A part is a coded element in words.
 * The text "5 mg; Route: PO" has the clauses "5 mg" and "po", so a coded 5 mg and an oral route add nothing.
 * @param {Elements} dosage
 */
function instructionWords(dosage) {
  const text = dosage.one('text', string);
  // Split the text into clauses, and write its large numbers as the parts write them. A part that equals a clause is
  // not repeated.
  const clauses = text.toLowerCase().replace(/(?<![\d.,])[1-9]\d{3,}(?![\d.,])/g, numberWords).split(/[;,] |(?:^| )= |\b(?:route|instructions): /);
  // "Dose: 500 MG" says more than a coded 500 without a unit.
  const statedDose = text.match(/\bDose: (\d+(?:\.\d+)?) [a-z]/i)?.[1];
  // The part "1 × every 8 hours" equals the clause "every 8 hours". All names of the oral route are equal.
  const isInText = (/** @type {string} */ part) => clauses.includes(part.toLowerCase().replace(/^1 × (?=every)/, ''))
    || (statedDose && part === Elements.read({ value: Number(statedDose) }, [], quantityWords))
    || (BY_MOUTH.test(part) && clauses.some((/** @type {string} */ each) => BY_MOUTH.test(each)));
  const parts = unique([
    doseWords(dosage), amountWords(dosage), dosage.inner('timing', timingWords), ...neededWords(dosage),
    dosage.inner('maxDosePerAdministration', quantityWords, 'dose.mostEach'), dosage.inner('maxDosePerPeriod', ratioWords, 'dose.atMost'),
    dosage.inner('maxDosePerLifetime', quantityWords, 'dose.mostEver'),
    ...['route', 'site', 'method', 'additionalInstruction'].flatMap((name) => dosage.each(name, named)),
    ...dosage.each('patientInstruction', string).filter((each) => !text.startsWith(each)),
  ]).filter((part) => !isInText(part)).join(', ');
  return text && parts ? `${text} (${parts})` : text || parts;
}

/**
 * In C-CDA, a dose without a unit counts the product. A large number, or one from its name, is more likely a strength that has lost its unit.
 * @param {any} dosage
 * @param {Fhir} resource
 */
function withCountedForm(dosage, resource) {
  const [dose, ...others] = list(dosage?.doseAndRate);
  const { value, unit, code } = dose?.doseQuantity ?? {};
  if (unit || code || !(value <= COUNT_MAX) || !isDerived(resource)) return dosage;
  const name = wordsIn(named(resource.medicationCodeableConcept));
  if (value !== 1 && name.map(Number).includes(value)) return dosage;
  const form = ['tablet', 'capsule'].find((each) => name.includes(each));
  return form ? { ...dosage, doseAndRate: [{ ...dose, doseQuantity: { ...dose.doseQuantity, unit: words(`dose.unit.${form}`, { count: value }) } }, ...others] } : dosage;
}

/**
 * Some documents have a whole row of their table as the instruction. Leave out the cells that repeat the medicine's name, code or status.
 * @param {any} dosage
 * @param {Fhir} resource
 */
function withoutRepeatedCells(dosage, resource) {
  if (!isDerived(resource) || !string(dosage?.text)) return dosage;
  const concept = resource.medicationCodeableConcept;
  const known = unique([named(concept), ...codes(concept), string(resource.status)]).map((each) => each.toLowerCase());
  const cells = string(dosage.text).split('; ').filter((cell) => !known.includes(cell.toLowerCase().replace(IDENTIFYING_HEADING, '')));
  return { ...dosage, text: cells.join('; ') || undefined };
}

/**
 * Return a medicine without the start of its only period, if that has begun and has no end. Two hospitals seldom agree on it.
 * @param {Fhir} resource
 * @param {string} now
 * @returns {Fhir}
 */
export function withoutPastStart(resource, now) {
  const isPastStart = (/** @type {any} */ period) => momentWords(period?.start) && Object.keys(period).length === 1 && phaseOf(period, now) === 0;
  const copy = structuredClone(resource);
  const dosages = dosagesIn(copy);
  if (isPastStart(copy.effectivePeriod)) delete copy.effectivePeriod;
  if (dosages.length === 1 && isPastStart(dosages[0]?.timing?.repeat?.boundsPeriod)) delete dosages[0].timing.repeat.boundsPeriod;
  return copy;
}

/**
 * Read the dose and a plain schedule from the text, where HL7 v2 has them. All other words stay, and must agree.
 * @param {any} dosage
 */
function structureText(dosage) {
  const written = string(dosage?.text).toLowerCase().match(WRITTEN_DOSE_PATTERN);
  const repeat = dosage?.timing?.repeat;
  if (!written || repeat?.period || repeat?.frequency) return dosage;
  // "take 500 mg twice daily" gives "500", "mg" and "twice daily".
  const [, value, unit, rest] = written;
  const doses = list(dosage.doseAndRate ?? { doseQuantity: { value: Number(value), unit } });
  const quantity = doses[0]?.doseQuantity ?? {};
  const agrees = numeric(quantity.value) === Number(value) && string(quantity.unit || quantity.code).toLowerCase() === unit;
  if (doses.length !== 1 || !agrees) return dosage;
  const schedule = FREQUENCIES.has(rest) ? { frequency: FREQUENCIES.get(rest), period: 1, periodUnit: 'd' } : {};
  return { ...dosage, text: rest, doseAndRate: doses, timing: { ...dosage.timing, repeat: { ...repeat, ...schedule } } };
}

/**
 * Return one form for all the ways in which systems write an instruction. The oral route is dropped, and so is a unit
 * that only counts pieces. The text counts only if the amount or the schedule is not structured.
 * @param {any} dosage
 */
function normalised(dosage) {
  const plain = { ...dosage, route: BY_MOUTH.test(named(dosage?.route)) ? undefined : dosage?.route };
  const [dose, ...others] = list(plain.doseAndRate);
  const repeat = { frequency: 1, ...plain.timing?.repeat };
  if (!repeat.period) return plain;
  // For the comparison, "every 8 hours" becomes "3 times daily".
  // These are the intervals that `DAILY_FREQUENCIES` knows in words, so a coded schedule equals a written one.
  const isDaily = repeat.frequency === 1 && repeat.periodUnit === 'h' && [6, 8, 12, 24].includes(repeat.period) && !repeat.periodMax && !repeat.frequencyMax;
  plain.timing = { ...plain.timing, repeat: isDaily ? { ...repeat, frequency: 24 / repeat.period, period: 1, periodUnit: 'd' } : repeat };
  if (!dose?.doseQuantity || others.length) return plain;
  const { unit, code, ...count } = dose.doseQuantity;
  return { ...plain, text: undefined, doseAndRate: COUNTED_UNIT.test(unit || code) ? { ...dose, doseQuantity: count } : dose };
}

/** @type {(resource: Fhir, now: string) => string} What two entries with the same dose have in common. */
export const regimenOf = (resource, now) => dosageOf({ dosage: dosagesIn(resource).map(structureText).map(normalised) }, now).text.toLowerCase();

/**
 * Return the dosage of a prescription, statement, dispense or administration, with today's dose first.
 * `unknown` names the elements that `text` lacks.
 * @param {Fhir} resource
 * @param {string} now
 * @returns {{text: string, unknown: string[]}}
 */
export function dosageOf(resource, now) {
  /** @type {string[]} */
  const unknown = [];
  const dosages = dosagesIn(resource).map((dosage) => withCountedForm(withoutRepeatedCells(dosage, resource), resource));
  const boundsOf = (/** @type {any} */ dosage) => dosage?.timing?.repeat?.boundsPeriod;
  // Dates say more than the numbers of the steps.
  const hasSteps = unique(dosages.map((each) => numberWords(each?.sequence))).length > 1 && !dosages.every(boundsOf);
  const steps = dosages.map((dosage) => {
    const text = Elements.read(dosage, unknown, (elements) => {
      const [step, instruction] = [elements.one('sequence', numberWords), instructionWords(elements)];
      return hasSteps && step && instruction ? words('dose.step', { step, text: instruction }) : instruction;
    });
    if (typeof dosage !== 'object' || Array.isArray(dosage)) unknown.push(...unknownNames('dosage', dosage));
    return { text, phase: phaseOf(boundsOf(dosage), now), sequence: numeric(dosage?.sequence) || 0 };
  }).filter(({ text }) => text).sort((a, b) => a.sequence - b.sequence);
  // Phase 0 is now, 1 has not begun, and -1 is over (`phaseOf` in timing.js).
  const inPhase = (/** @type {number} */ wanted) => steps.filter(({ phase }) => phase === wanted).map(({ text }) => text);
  const texts = [...inPhase(0), ...inPhase(1).map((text) => words('dose.later', { text })), ...inPhase(-1).map((text) => words('dose.earlier', { text }))];
  return { text: texts.join('; '), unknown: unique(unknown) };
}
