// A medicine belongs to a dated list or to a stay. That decides whether it is current. Absence from a list never invents a stop.
// node/formats/summary/medicine_states.py has the same rules.
//
// A list is the medicines of one converted document or message. derived.js reads the marks that the node has put on an
// entry: `firstList` first stated it, and `omission` is its sender's first complete list without it. A date has `at`
// and `until`, its first and last moment (dates.js).
// `stateOf` in medicines.js gives an entry a state from its own elements. Its context may change that to:
// * 'ward': an inpatient order whose stay is over or cancelled, that is too old, or that is on a list of given doses.
// * 'omitted': a later list lacks it.
// * 'replaced': a later list lacks it, but has another entry for its product.
// * 'admission': it was listed at an admission, so it says what was taken before the stay.
import { WARD_ORDER_DAYS } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { dated, isBefore, yearsOld } from './dates.js';
import { excerptOf, extensionsOf, firstListOf, isDerived, newestLists, omissionOf, senderOf, statusChangeOf } from './derived.js';
import { dosagesIn } from './dosage.js';
import { day, dayAndHospital, hasCode, list, string } from './entries.js';
import { namesStay, stayDates, stayOf } from './stays.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./derived.js').ListMark} ListMark */
/** @typedef {Entry & Record<string, any> & { end: import('./dates.js').Dated }} Medicine As `readMedicines` in medicines.js makes it. */

/** @type {(resource: Entry['resource']) => any[]} A dose that is tapered has several periods. */
export const periodsOf = (resource) => (resource.effectivePeriod ? [resource.effectivePeriod] : dosagesIn(resource).map((dosage) => dosage?.timing?.repeat?.boundsPeriod));

/**
 * Return an entry with its list and its stay. Its date becomes that of the last list that has confirmed it.
 * @param {Entry & { state: string }} entry Its `state` is what it says by itself.
 * @param {Map<string, ListMark>} lists
 * @param {import('./stays.js').Stay[]} stays
 * @param {import('./stays.js').Find} find
 * @returns {Medicine}
 */
export function withContext(entry, lists, stays, find) {
  const { resource, now } = entry;
  const bounds = (/** @type {string} */ side) => periodsOf(resource).map((period) => string(period?.[side])).sort();
  const firstList = firstListOf(entry);
  const isInpatient = list(resource.category).some((each) => hasCode(each, 'inpatient'));
  /** @type {Medicine} */
  const medicine = {
    ...entry, firstList, isInpatient,
    ...dated(statusChangeOf(entry) || entry.when || firstList?.when || '', now),
    start: dated(bounds('start')[0] ?? '', now),
    end: dated(bounds('end').at(-1) ?? '', now),
    omission: omissionOf(entry),
    sender: senderOf(entry),
  };
  medicine.stay = isInpatient && !entry.visitCancellation ? stayOf(medicine, stays, find) : undefined;
  medicine.state = stateInContext(medicine);
  medicine.firstStated = firstList ?? dated(string(resource.dateAsserted) || entry.when, now);
  if (!firstList?.when || isInpatient || medicine.state !== 'current') return medicine;
  const newest = lists.get(medicine.sender);
  const lastList = newest && !isBefore(newest, firstList) ? newest : firstList;
  return { ...medicine, ...dated(lastList.when, now), lastList };
}

/** @param {Medicine} medicine */
function stateInContext(medicine) {
  const { state, isInpatient, stay, firstList, omission, resource, now } = medicine;
  if (state === 'forbidden' || (state === 'stopped' && (resource.statusReason || resource.note))) return state;
  if (isInpatient) {
    const isStale = !stay?.goesOn && yearsOld(medicine, now) * 365.25 > WARD_ORDER_DAYS;
    const isDischarged = stay?.isOver || extensionsOf(resource, 'discharged').length > 0;
    if (isDischarged || isStale || medicine.visitCancellation || firstList?.kind === 'administered') return 'ward';
  }
  if (!['current', 'single'].includes(state)) return state;
  if (omission) return omission.isRelisted ? 'replaced' : 'omitted';
  return firstList?.kind === 'admission' ? 'admission' : state;
}

/**
 * Return each sender's newest list that ends a stay: by its kind, by its day, or by the stay that its document names.
 * @param {Entry[]} entries The medicines and their narratives.
 * @param {import('./stays.js').Stay[]} stays
 * @param {import('./stays.js').Find} find
 */
export function dischargeLists(entries, stays, find) {
  const ended = stays.filter(({ end, isEmergency }) => end.when && !isEmergency);
  return newestLists(entries, (mark, entry) => mark.kind === 'discharge' || ended.some((stay) => {
    const isOfLastDay = stay.hospital === mark.hospital && day(stay.end.when) === day(mark.when);
    return isOfLastDay || (excerptOf(entry) && namesStay(entry, stay, find) && isBefore(stay.end, mark));
  }));
}

/** @type {(medicine: Medicine, list: ListMark) => boolean} */
const isOfItsLists = ({ firstList, isInpatient, sender }, list) => sender === list.sender && firstList && !isInpatient;

/** @type {(medicine: Medicine) => boolean} */
const isOpen = ({ state }) => ['current', 'single', 'planned'].includes(state);

/** @type {(medicine: Medicine, list: ListMark) => boolean} Its sender has listed it ever since that list. */
export const isOnList = (medicine, list) => isOfItsLists(medicine, list) && isOpen(medicine) && !isBefore(list, medicine.firstList);

/** @type {(medicine: Medicine, list: ListMark) => boolean} That list, or a later one of its sender, had it among the medicines to take. */
const wasListedSince = (medicine, list) => isOfItsLists(medicine, list)
  && (isOpen(medicine) || (medicine.omission ? isBefore(list, medicine.omission) : medicine.end.isFuture || isBefore(list, medicine.end)));

/**
 * Return the newer lists that lack a current medicine: discharge lists, and for a prescription any of its own hospital.
 * While records are not open, nobody can tell.
 * @param {Medicine} medicine
 * @param {Medicine[]} sameProduct
 * @param {Map<string, ListMark>} atDischarge
 * @param {Map<string, ListMark>} newest
 */
export function listsWithout(medicine, sameProduct, atDischarge, newest) {
  if (medicine.state !== 'current' || medicine.isInpatient || medicine.lacksCurrent || !medicine.name) return [];
  const own = [...newest.values()].filter(({ hospital }) => hospital === medicine.hospital && !medicine.firstList);
  const lacking = [...own, ...atDischarge.values()]
    .filter((each) => isBefore(medicine.lastList ?? medicine.firstStated, each) && !sameProduct.some((other) => wasListedSince(other, each)));
  return [...new Map(lacking.map((each) => [each.sender, each])).values()];
}

/**
 * Say that the last stay has left no list; else empty. A hospital that sends FHIR keeps its prescriptions current instead.
 * @param {Entry[]} entries The medicines and their narratives.
 * @param {import('./stays.js').Stay[]} stays
 */
export function missingListWords(entries, stays) {
  const stay = stays.find(({ isOver, isEmergency }) => isOver && !isEmergency);
  if (!stay || !isDerived(stay.resource)) return '';
  const lists = entries.flatMap((each) => [firstListOf(each), omissionOf(each)]);
  const hasList = lists.some((each) => each && !['admission', 'administered'].includes(each.kind) && !isBefore(each, stay));
  if (hasList || entries.some(({ hospital, resource }) => hospital === stay.hospital && !isDerived(resource))) return '';
  return words('chart.noList', { hospital: stay.hospital, dates: stayDates(stay) });
}

/** @type {(list: ListMark) => string} "discharge list of 27 Dec 2026 (North)". */
export const listName = (mark) => words(mark.kind === 'discharge' ? 'chart.dischargeList' : 'chart.list', dayAndHospital(mark));
