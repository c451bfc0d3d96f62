// Stays in hospital: which go on, and which one an order, a diagnosis or a letter belongs to.
//
// A stay is an Encounter of an inpatient or emergency class. It is numbered if it has a visit number (`identifier`). A
// stay can be neither `isOver` nor `goesOn`, for example with the status 'unknown'. `isDerived` (derived.js) means that
// the node has converted the resource from a message or a document.
import { DISPOSITION_CODE, DISPOSITION_SYSTEMS, ONGOING_STAY_STATUSES, STAY_CLASSES } from '../../js/summary_definition.js';
import { hasWords, words } from '../../words/words.js';
import { dated, isBefore } from './dates.js';
import { isDerived } from './derived.js';
import { alike, codings, dayWords, hasCode, inOrderOfAge, isWithdrawn, line, list, named, string, unique } from './entries.js';
import { phaseOf } from './timing.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./elements.js').Fhir} Fhir */
/** @typedef {Entry & { end: import('./dates.js').Dated, goesOn: boolean, isOver: boolean, isEmergency: boolean }} Stay */
/** @typedef {(entry: Entry, reference: Fhir) => Fhir | undefined} Find */

const CLASSES = new Map(Object.entries(STAY_CLASSES));

/** @type {(resource: Fhir) => string | undefined} */
export const stayClass = ({ class: stated }) => [stated?.code, stated?.display].map((each) => CLASSES.get(string(each).toUpperCase())).find(Boolean);

/** @type {(entry: Entry) => boolean} Outpatient visits often get no discharge message, so this status tells a reader nothing. */
export const isUnclosedVisit = ({ type, resource }) => type === 'Encounter' && resource.status === 'unknown' && !stayClass(resource);

/**
 * Return the open stays that another record ends, each with that record. After a merge, admission and discharge are in two charts.
 * @param {Entry[]} entries
 * @returns {Map<Entry, Entry>}
 */
function outdatedStays(entries) {
  const numbered = entries.filter(({ type, resource }) => type === 'Encounter' && isDerived(resource) && resource.identifier && stayClass(resource));
  const visitOf = (/** @type {Entry} */ entry) => JSON.stringify([entry.hospital, entry.resource.identifier]);
  const ended = new Map(numbered.filter(({ resource }) => resource.status === 'finished').map((each) => [visitOf(each), each]));
  const outdated = new Map();
  for (const entry of numbered.filter(({ resource }) => resource.status !== 'finished')) {
    const stay = ended.get(visitOf(entry));
    if (stay && isBefore(entry, dated(string(stay.resource.period?.end), entry.now))) outdated.set(entry, stay);
  }
  return outdated;
}

/**
 * Return the entries that repeat a numbered stay, each with that stay: outdated ones, and those of C-CDA encounter sections.
 * @param {Entry[]} entries
 * @returns {Map<Entry, Entry>}
 */
export function repeatedStays(entries) {
  const repeats = outdatedStays(entries);
  const encounters = entries.filter((each) => each.type === 'Encounter' && isDerived(each.resource) && each.resource.period?.start && !repeats.has(each));
  const keyOf = (/** @type {Entry} */ { hospital, resource }) => `${hospital} ${string(resource.period.start).slice(0, 10)}`;
  const numbered = new Map(encounters.filter(({ resource }) => resource.identifier && stayClass(resource)).map((each) => [keyOf(each), each]));
  for (const entry of encounters.filter(({ resource }) => !resource.identifier)) {
    const stay = numbered.get(keyOf(entry));
    if (stay && ['UNK', stay.resource.class.code].includes(entry.resource.class?.code)) repeats.set(entry, stay);
  }
  return repeats;
}

/**
 * Return the stays that have begun, the newest first.
 * @param {Entry[]} encounters
 * @returns {Stay[]}
 */
export function staysOf(encounters) {
  const begun = encounters.filter(({ resource }) => stayClass(resource) && !['planned', 'cancelled', 'entered-in-error'].includes(resource.status));
  const repeats = repeatedStays(begun);
  return begun.filter((each) => !repeats.has(each)).sort(inOrderOfAge).map((entry) => {
    const { resource, now } = entry;
    const isOver = resource.status === 'finished' || phaseOf(resource.period, now) < 0;
    const goesOn = !isOver && ONGOING_STAY_STATUSES.includes(resource.status);
    return { ...entry, end: dated(string(resource.period?.end), now), isOver, goesOn, isEmergency: stayClass(resource) === 'EMER' };
  });
}

/** @type {(entry: Entry, stay: Entry, find: Find) => boolean} Whether an entry names a stay, by reference or by visit number. */
export function namesStay(entry, stay, find) {
  const { encounter, context } = entry.resource;
  const numbers = unique(list(stay.resource.identifier).map((each) => string(each?.value)));
  return entry.hospital === stay.hospital
    && list(encounter ?? context?.encounter ?? context).some((each) => numbers.includes(each?.identifier?.value) || find(entry, each) === stay.resource);
}

/** @type {(entry: Entry, stays: Stay[], find: Find) => Stay | undefined} The stay that an entry names, or else its hospital's stay at that time. */
export const stayOf = (entry, stays, find) => stays.find((stay) => namesStay(entry, stay, find))
  ?? stays.find((stay) => stay.hospital === entry.hospital && stay.at <= entry.until && (stay.goesOn || (stay.end.when && !isBefore(stay.end, entry))));

/** @type {(resource: Fhir | undefined) => boolean} */
export const isCorrection = (resource) => ['corrected', 'amended'].includes(resource?.status);

/**
 * Return the reports that were issued after the end of their stay, and their results. The discharge summary cannot have them.
 * A corrected report repeats its unchanged results, so only those that it corrects count.
 * @param {Entry[]} entries
 * @param {Stay[]} stays
 * @param {Find} find
 * @returns {Set<Fhir | undefined>}
 */
export function issuedAfterDischarge(entries, stays, find) {
  const late = entries.filter((entry) => {
    const stay = entry.resource.issued && stayOf(entry, stays, find);
    return stay && isBefore(stay.end, dated(string(entry.resource.issued), entry.now));
  });
  return new Set(late.flatMap((entry) => {
    const results = list(entry.resource.result).map((each) => find(entry, each));
    return [entry.resource, ...results.some(isCorrection) ? results.filter(isCorrection) : results];
  }));
}

/** @type {(entry: Entry, stay: Entry, find: Find) => boolean} A converted disposition without a visit number has the time of its stay's end. */
export const isDispositionOf = (entry, stay, find) => entry.type === 'Observation' && hasCode(entry.resource.code, DISPOSITION_CODE)
  && Boolean(entry.resource.valueCodeableConcept) && !isWithdrawn(entry)
  && (namesStay(entry, stay, find) || (entry.hospital === stay.hospital && entry.when === stay.resource.period?.end));

/** @type {(concept: Fhir) => string} Only FHIR's own codes are put into words: elsewhere, "hosp" need not be a hospice. */
function dispositionName(concept) {
  const name = named(concept);
  const isBareCode = codings(concept).some(({ system, code }) => code === name && DISPOSITION_SYSTEMS.includes(system));
  return isBareCode && hasWords(`chart.disposition.${name}`) ? words(`chart.disposition.${name}`) : name;
}

/**
 * Say where the patient went; empty if nobody has stated it.
 * @type {(stay: Entry, entries: Entry[], find: Find) => string}
 */
export function dispositionOf(stay, entries, find) {
  const { dischargeDisposition, destination } = stay.resource.hospitalization ?? {};
  const converted = entries.filter((each) => isDispositionOf(each, stay, find));
  const names = unique([
    dispositionName(dischargeDisposition), ...converted.map(({ resource }) => named(resource.valueCodeableConcept)).sort(),
    string(destination?.display) || string(find(stay, destination)?.name),
  ]);
  return names.length ? words('chart.disposition', { place: names.join(', ') }) : '';
}

/** @param {Stay} stay */
export function stayDates({ when, end, goesOn }) {
  if (goesOn && when) return words('chart.since', { day: dayWords(when) });
  const [low, high] = unique([when, end.when].filter(Boolean).map(dayWords));
  return high ? words('records.between', { low, high }) : low ?? words('chart.undated');
}

/** @param {Stay} stay */
export const stayTitle = ({ isEmergency, hospital }) => words(isEmergency ? 'banner.inEmergencyCare' : 'banner.inpatient', { hospital });

/**
 * Return a line for each stay that its hospital has not ended.
 * @param {Stay[]} stays
 */
export const currentStays = (stays) => alike(stays.filter(({ goesOn }) => goesOn), stayTitle)
  .map((same) => line(same, { title: stayTitle(same[0]), notes: [stayDates(same[0])] }))
  .sort((a, b) => a.title.localeCompare(b.title));
