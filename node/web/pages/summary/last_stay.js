// What happened at a stay: why the patient was there, its letter, and what became of the medicines.
//
// The `kind` of a change of medicines, which chart/stay.js shows:
// * 'new': it began with the stay. 'possiblyNew': nothing tells whether it was taken before.
// * 'changed': it replaces another product of its substance. 'rewritten': the same product has another dosage text.
// * 'held': it is on hold. 'stopped': the hospital has ended it.
// * 'unlisted': the hospital's list lacks it, which is not a stop.
import { words } from '../../words/words.js';
import { isBefore } from './dates.js';
import { excerptOf, extensionsOf, omissionOf, originalOf, rankOf } from './derived.js';
import { dosagesIn, regimenOf } from './dosage.js';
import { grouped, inOrderOfAge, isRefuted, isWithdrawn, line, list, named, relating, string, unique } from './entries.js';
import { stoppedBy } from './medicines.js';
import { written } from './notes.js';
import { certaintyOf } from './problems.js';
import { dispositionOf, namesStay, stayDates, stayTitle } from './stays.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./dates.js').Dated} Dated */
/** @typedef {import('./medicine_lists.js').Medicine} Medicine */
/** @typedef {import('./stays.js').Stay} Stay */
/** @typedef {Record<string, any>} Line */
/** @typedef {{ kind: string, title: string, value: string, before: string, isInferred: boolean, records: string[] }} Change */

// A letter is often signed some days after the discharge.
const LETTER_DELAY_MS = 7 * 86_400_000;
const DISCHARGE_LETTER = /discharge|transfer|entlass|arztbrief|verlegung/i;
// States of a medicine, from medicines.js and medicine_lists.js.
const LISTED = ['current', 'omitted', 'replaced', 'admission'];
const ENDED = ['stopped', 'completed', 'lapsed', 'ended'];

/** @type {(date: Dated, stay: Stay) => boolean} */
const isAround = (date, stay) => date.until >= stay.at && (stay.goesOn || date.at <= stay.end.until + LETTER_DELAY_MS);

/** @type {(medicine: Medicine, stay: Stay) => boolean} */
function wasTakenBefore(medicine, stay) {
  const { state, firstList, firstStated, start, omission } = medicine;
  const hadBegun = isBefore(firstStated, stay) || (state !== 'current' && isBefore(start, stay)) || firstList?.kind === 'admission';
  if (!hadBegun || (omission && isBefore(omission, stay))) return false;
  return LISTED.includes(state) || (ENDED.includes(state) && stoppedBy(medicine).until >= stay.at);
}

/** @type {(medicine: Medicine) => string} An order that ends, and is written again with its dose, is no change. */
function doseOf({ resource, state, regimen, now }) {
  if (!ENDED.includes(state) || dosagesIn(resource).length !== 1) return regimen;
  const undated = structuredClone(resource);
  delete dosagesIn(undated)[0]?.timing?.repeat?.boundsPeriod;
  return regimenOf(undated, now);
}

/** @type {(a: Medicine, b: Medicine) => boolean} */
const areOneProduct = (a, b) => a.products.some((/** @type {string} */ each) => b.products.includes(each));

/** @type {(a: Medicine, b: Medicine) => boolean} A missing dose is no change. */
const areSame = (a, b) => areOneProduct(a, b) && (doseOf(a) === doseOf(b) || !doseOf(a) || !doseOf(b));

/** @type {(kind: string, medicine: Medicine, earlier?: Medicine[]) => Change} */
const changeOf = (kind, medicine, earlier = []) => ({
  kind,
  title: medicine.title,
  value: ['new', 'possiblyNew', 'changed', 'rewritten'].includes(kind) ? medicine.dosage : '',
  before: unique(earlier.map((each) => unique([each.title !== medicine.title && each.title, each.regimen !== medicine.regimen && each.dosage]).join(', '))).join('; '),
  // Only the list's own hospital knows all of it.
  isInferred: kind === 'unlisted' && !medicine.omission,
  records: unique([medicine, ...earlier].map(({ record }) => record)),
});

/**
 * Compare the hospital's medicines after a stay with all that were known before it.
 * @param {Stay} stay
 * @param {Medicine[]} medicines
 * @returns {Change[]}
 */
function medicineChanges(stay, medicines) {
  // While records of current medicines are not open, a comparison could invent changes.
  if (medicines.some(({ lacksCurrent }) => lacksCurrent)) return [];
  const atHome = medicines.filter(({ isInpatient, name, isDenial, resource, modifiers }) => !isInpatient && name && !isDenial && !resource.doNotPerform && !modifiers.length)
    .sort(inOrderOfAge);
  const before = atHome.filter((each) => wasTakenBefore(each, stay));
  const after = atHome.filter(({ hospital, state, missingFrom }) => hospital === stay.hospital && state === 'current'
    && !missingFrom.some((/** @type {Line} */ each) => each.hospital === stay.hospital));
  const keysOf = (/** @type {Medicine} */ { keys }) => keys;
  const relatedBefore = relating(before, keysOf);
  const relatedAfter = relating(after, keysOf);

  const held = after.filter((each) => each.resource.status === 'on-hold' && (isAround(each, stay) || isAround(each.firstStated, stay)));
  const begun = after.filter((each) => !held.includes(each) && isAround(each.firstStated, stay)).flatMap((medicine) => {
    /** @type {Medicine[]} */
    const earlier = relatedBefore(medicine);
    if (earlier.some((each) => areSame(each, medicine))) return [];
    // A second strength does not replace one that goes on.
    const replaced = earlier.filter((each) => !after.some((other) => areSame(each, other)));
    // Instructions that read differently may mean the same dose.
    const kind = replaced.every((each) => areOneProduct(each, medicine)) ? 'rewritten' : 'changed';
    if (replaced.length) return [changeOf(kind, medicine, replaced)];
    // Without a start or an earlier list, it may have been taken for years.
    const isContinued = extensionsOf(medicine.resource, 'continued').length > 0;
    if (!medicine.start.when && !isContinued && !before.length) return [changeOf('possiblyNew', medicine)];
    const hasStart = medicine.start.when && !isContinued;
    const isNew = hasStart ? !isBefore(medicine.start, stay) : before.length > 0;
    return isNew ? [changeOf('new', medicine)] : [];
  });
  const gone = before.filter((each) => !relatedAfter(each).length);
  const stopped = gone.filter((each) => each.hospital === stay.hospital && ENDED.includes(each.state) && isAround(stoppedBy(each), stay));
  const unlisted = gone.filter(({ omission, missingFrom }) => [omission, ...missingFrom].some((each) => each?.hospital === stay.hospital && isAround(each, stay)));
  const changes = [...begun, ...held.map((each) => changeOf('held', each)),
    ...stopped.map((each) => changeOf('stopped', each)), ...unlisted.map((each) => changeOf('unlisted', each))];
  // Alone, these would only repeat the list of medicines. Beside a change, their absence would say that they are not new.
  if (changes.every(({ kind }) => kind === 'possiblyNew')) return [];
  return [...grouped(changes, (/** @type {Change} */ { title, value }) => `${title.toLowerCase()}\n${value}`).values()]
    .map((same) => same.find((/** @type {Change} */ { isInferred }) => !isInferred) ?? same[0]);
}

/** @type {(diagnosis: Entry) => string} */
function diagnosisName(diagnosis) {
  const doubts = unique([certaintyOf(diagnosis), omissionOf(diagnosis) && words('chart.noLongerListed')]).join(', ');
  return named(diagnosis.resource.code) + (doubts && ` (${doubts})`);
}

/** @type {(stay: Entry, entries: Entry[], find: import('./stays.js').Find) => string[]} Why the patient was there. */
export function reasonsOf(stay, entries, find) {
  const { reasonCode, reasonReference, diagnosis } = stay.resource;
  const references = [...list(reasonReference), ...list(diagnosis).map((each) => each?.condition)];
  const referred = references.map((each) => find(stay, each));
  const diagnoses = entries.filter((each) => each.type === 'Condition' && (referred.includes(each.resource) || namesStay(each, stay, find)));
  /** @type {(a: Entry, b: Entry) => number} */
  const inOrder = (a, b) => rankOf(a) - rankOf(b) || inOrderOfAge(a, b);
  return unique([
    ...list(reasonCode).map(named),
    ...references.filter((each) => !find(stay, each)).map((each) => string(each?.display)),
    ...diagnoses.filter((each) => !isWithdrawn(each) && !isRefuted(each) && !each.modifiers.length).sort(inOrder).map(diagnosisName),
  ]);
}

/**
 * Return the line of a stay, with its `letters`, the text of its `course`, and the `changes` of medicines.
 * @param {Stay} stay
 * @param {{ entries: Entry[], medicines: Medicine[], notes: Line[], find: import('./stays.js').Find }} chart
 */
export function describeStay(stay, { entries, medicines, notes, find }) {
  const own = entries.filter((entry) => !isWithdrawn(entry) && namesStay(entry, stay, find)).sort(inOrderOfAge);
  const ownRecords = new Set([stay, ...own].flatMap((each) => [each.record, originalOf(each)]));
  const isOwn = (/** @type {Line} */ { records }) => records.some((/** @type {string} */ each) => ownRecords.has(each));
  const dischargeLetters = notes.filter((note) => DISCHARGE_LETTER.test(note.title) && note.hospitals.includes(stay.hospital)
    && (isOwn(note) || isAround({ ...stay, at: note.at, until: note.at }, stay)));
  const course = own.find((each) => excerptOf(each) === 'hospital-course');
  return line([stay], {
    title: stayTitle(stay), date: stayDates(stay), value: reasonsOf(stay, entries, find).join('; '),
    notes: [dispositionOf(stay, entries, find)],
    letters: dischargeLetters.length ? dischargeLetters : notes.filter(isOwn).slice(0, 1),
    course: course ? written(course).text : '',
    changes: medicineChanges(stay, medicines),
  });
}
