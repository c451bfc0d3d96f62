// The name of a test, with its specimen: sodium in urine is not sodium in blood.
import { words } from '../../words/words.js';
import { codings, list, named, notesOf, string, unique } from './entries.js';

/** @typedef {import('./elements.js').Fhir} Fhir */

// Laboratories often send only a short name. These LOINC codes are of tests that are also done in serum.
const BY_CODE = Object.entries({
  urine: '2955-3 2828-2 2078-4 2161-8 14683-7 2350-7 5792-7 2888-6 5804-0 2695-5 3095-7 1754-1 14957-5 2756-5 5803-2 17862-4',
  spinal: '2342-4 14744-7 2880-3',
  arterial: '2703-7 2019-8 2744-1 1960-4 2518-9',
  venous: '2705-2 2021-4 2746-6 14627-4 2519-7',
}).map(([kind, codes]) => ({ kind, codes: codes.split(' ') }));
const NAMES_SPECIMEN = /\bur(in\w*)?\b|\bcsf\b|spinal|liquor|arteri|\bven(ous|ös)/i;
// Specimens that add nothing to a key: "Serum", "Whole blood sample", "Urine".
const PLAIN_SAMPLE = /^(ser(um)?|plas(ma)?|serum or plasma|(whole )?blood|bld|blut|urine?)( specimen| sample)?$/i;
// The " in Serum or Plasma" of a LOINC name, at its end or before " by " and a method.
const IN_SERUM = / (in|of) (serum|plasma|blood)((,| or|, or) (serum|plasma|blood))*(?= by |$)/i;

/**
 * "Sodium [Moles/volume] in Serum or Plasma" is "Sodium". All else stays in the name.
 * @param {unknown} concept
 * @returns {string}
 */
export const testName = (concept) => named(concept).replace(/( panel)? with all children optional$/, '')
  .replace(/ \[[A-Za-z# ]+(\/[a-z]+)?\](?= (in|of) )/, '').replace(IN_SERUM, '').replace(/\/Hemoglobin\.total/, '')
  .replace(/ in ([A-Z])(?=[a-z])/, (/** @type {string} */ _, /** @type {string} */ first) => ` in ${first.toLowerCase()}`);

/**
 * Return the specimen and the site of a result, as far as its name does not say them.
 * @param {Fhir} source An observation or a component.
 * @param {Fhir} observation
 * @param {Fhir | undefined} specimen The resource that the observation refers to.
 * @returns {string[]}
 */
export function specimenOf({ code }, observation, specimen) {
  const name = testName(code);
  /** @type {Fhir[]} */
  const all = codings(code);
  const kind = NAMES_SPECIMEN.test(name) ? '' : BY_CODE.find(({ codes }) => all.some((each) => codes.includes(each.code)))?.kind;
  // A LOINC name has its specimen after "in": "Sodium in Urine by ..." gives "urine".
  const inDisplay = all.map(({ display }) => testName({ text: display }).match(/ in (.+?)(?: by |$)/)?.[1]).find(Boolean);
  const stated = named(specimen?.type) || string(observation.specimen?.display) || (kind ? words(`chart.specimen.${kind}`) : inDisplay);
  return unique([stated, named(specimen?.collection?.bodySite), named(observation.bodySite)]).filter((each) => !name.toLowerCase().includes(each.toLowerCase()));
}

/**
 * Return what tells two results of one LOINC code apart: a specimen other than blood, or a site.
 * @param {string} title
 * @param {Fhir} observation
 * @param {Fhir | undefined} specimen
 */
export function sampleKey(title, observation, specimen) {
  const stated = [named(specimen?.type) || string(observation.specimen?.display), named(specimen?.collection?.bodySite), named(observation.bodySite)];
  // Two letters are enough, and make "urine" and "Urin" one key.
  const inTitle = title.match(NAMES_SPECIMEN)?.[0].slice(0, 2) ?? '';
  return unique([inTitle, ...stated.filter((each) => !PLAIN_SAMPLE.test(each))]).join().toLowerCase();
}

/**
 * Return what the laboratory says of a specimen's quality, such as "haemolysed".
 * @param {Fhir | undefined} specimen
 * @returns {string[]}
 */
export const specimenNotes = (specimen) => (specimen ? unique([
  ...notesOf(specimen), ...list(specimen.condition).map(named), specimen.status === 'unsatisfactory' && words('chart.unsatisfactory'),
]) : []);
