// What all sections of the summary share: how they read FHIR elements, group entries, and count what they leave out.
// Files come from many systems, so nothing here relies on a field being there, or of its kind.
import { list, readable } from '../../js/fhir.js';
import { plainText } from '../../js/note_text.js';
import { GENERAL_CODE_PATTERN, SEMANTIC_TAGS } from '../../js/summary_definition.js';
import { hasWords, stated, words } from '../../words/words.js';
import { newestFirst } from './dates.js';

export { list };
const UNCLEAR_RANK = 20;
const GENERAL = new RegExp(GENERAL_CODE_PATTERN, 'i');

export const string = (value) => (typeof value === 'string' ? value.trim() : '');
// JavaScript takes null and "" for 0, and no result may come of nothing.
export const numeric = (value) => (typeof value === 'number' || string(value) ? Number(value) : NaN);
export const isNumber = (value) => Number.isFinite(numeric(value));
export const unique = (values) => [...new Set(values.filter(Boolean))];
export const day = (moment) => string(moment).slice(0, 10);
export const instant = (moment) => Date.parse(string(moment)) || 0;
export const dayWords = (moment) => (day(moment) ? stated(string(moment)) : words('chart.undated'));
/** The places of a sentence such as "stopped {day} at {hospital}". */
export const dayAndHospital = (entry, when = entry.when) => ({ day: dayWords(when), hospital: entry.hospital });

export const codings = (concept) => list(concept?.coding).filter(Boolean);
export const codes = (concept) => (string(concept) ? [concept] : codings(concept).map(({ code }) => string(code)).filter(Boolean));
export const hasCode = (concept, ...wanted) => codes(concept).some((code) => wanted.includes(code));
const isSpecific = ({ system, code }) => Boolean(string(code)) && !GENERAL.test(code) && !/NullFlavor|data-absent-reason/i.test(string(system));
/** The name that somebody wrote or chose. "Drug allergy" or "unknown" never hides a coding that says more. */
export const writtenName = (concept) => string(concept?.text)
  || [...codings(concept).filter(isSpecific), ...codings(concept)].map(({ display }) => string(display)).find(Boolean) || '';
/** Some systems send vital signs and routes as bare codes. */
const knownName = (concept) => codes(concept).map((code) => `chart.codeName.${code}`).filter((key) => hasWords(key)).map((key) => words(key))[0];
export const rawName = (concept) => writtenName(concept) || knownName(concept) || codes(concept)[0] || '';
export const TAG = new RegExp(` \\((${SEMANTIC_TAGS.join('|')})\\)$`);
export const named = (concept) => rawName(concept).replace(TAG, '');
/** The codes that say what something is, each as `system|code`. */
export const specificCodes = (concept) => unique(codings(concept).filter(isSpecific).map(({ system, code }) => `${string(system)}|${code}`)).sort();
export const wordsIn = (text) => text.toLowerCase().match(/\p{L}+|\d+(?:[.,]\d+)?/gu) ?? [];
/** A note with the name of a code that says more than the text, as "Penicillin G" does beside "Drug allergy"; else empty. */
export function codedAs(concept) {
  const written = wordsIn(named(concept));
  const names = unique(codings(concept).filter(isSpecific).map(({ display }) => string(display).replace(TAG, '')));
  return names.length && names.every((name) => wordsIn(name).some((word) => !written.includes(word))) ? words('chart.codedAs', { name: names[0] }) : '';
}
/** A resource's own text for people. It is all that some entries have in place of a name. */
export const narrativeOf = (resource) => plainText(string(resource.text?.div)).replace(/\s+/g, ' ').trim();
/** Germany writes the side of the body, and whether a diagnosis is suspected or excluded, in extensions of a coding. */
export const qualifiersOf = (concept) => unique(codings(concept).flatMap(({ extension }) => list(extension)).map((each) => {
  const [kind] = string(each?.url).match(/(seitenlokalisation|diagnosesicherheit)$/) ?? [];
  const { code, display } = (kind && each.valueCoding) || {};
  return hasWords(`chart.${kind}.${string(code)}`) ? words(`chart.${kind}.${code}`) : string(display) || string(code);
}));

export const momentOf = (resource) => [resource.effectiveDateTime, resource.effectiveInstant, resource.effectivePeriod?.start,
  resource.occurrenceDateTime, resource.performedDateTime, resource.performedPeriod?.start, resource.authoredOn,
  resource.whenHandedOver, resource.dateAsserted, resource.recordedDate, resource.onsetDateTime, resource.onsetPeriod?.start,
  resource.date, resource.context?.period?.start, resource.period?.start, resource.issued]
  .map(string).find(Boolean) ?? '';

export const statusWords = (status) => (hasWords(`status.${status}`) ? words(`status.${status}`) : string(status));
/** What people wrote beside the codes. */
export const notesOf = (resource) => unique([
  ...[resource, ...list(resource.reaction)].flatMap((each) => list(each?.note)).map((note) => string(note) || string(note?.text)),
  ...list(resource.reaction).map((each) => string(each?.description)), string(resource.comment),
  ...list(resource.statusReason ?? resource.statusReasonCodeableConcept).map(named),
]);
/** The texts of a resource's original that have no place in its elements. */
export const alsoSentOf = (resource) => list(resource?.extension).filter((each) => each?.url === 'urn:caretrace:also-sent').map(({ valueString }) => string(valueString));
/** A note with those texts of some resources; else empty. */
export function alsoSentWords(resources) {
  // The only part of a letter often has the letter's own name.
  const isNews = (resource, text) => text.toLowerCase() !== `part: ${named(resource.type).toLowerCase()}`;
  const texts = unique(resources.flatMap((resource) => alsoSentOf(resource).filter((text) => isNews(resource, text))));
  return texts.length ? words('chart.alsoSent', { text: texts.join('; ') }) : '';
}
/** The sentence for a line whose entries have elements that the page does not understand; else empty. */
export function unknownWords(entries) {
  const names = unique(entries.flatMap(({ unknown = [] }) => unknown));
  return names.length ? words('chart.notUnderstood', { names: names.join(', ') }) : '';
}

export const inOrderOfAge = (a, b) => newestFirst(a, b) || a.record.localeCompare(b.record);

/** Group the entries that read the same, the newest first. `wordsOf` returns all that their line says, so none of them hides another. */
export const alike = (entries, wordsOf) =>
  [...grouped(entries, (entry) => JSON.stringify([wordsOf(entry), entry.unknown, entry.isFuture, entry.unnamed])).values()].map((same) => same.sort(inOrderOfAge));

/** Return a function that finds the entries which share a key with one. That is a guess, so it may only add a warning to a line. */
export function relating(entries, keysOf) {
  const byKey = grouped(entries.flatMap((entry) => unique(keysOf(entry)).map((key) => ({ key, entry }))), ({ key }) => key);
  return (one) => unique(keysOf(one).flatMap((key) => byKey.get(key) ?? []).map(({ entry }) => entry)).sort(inOrderOfAge);
}

/** A sentence about a related entry, with that entry's name if the line has another. */
export const aboutOther = (own, other, sentence) => (other.title.toLowerCase() === own.title.toLowerCase() ? sentence : `${other.title}: ${sentence}`);

export function grouped(items, keyOf) {
  const groups = new Map();
  for (const [place, item] of items.entries()) {
    const key = keyOf(item, place);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(item);
  }
  return groups;
}

export const isWithdrawn = ({ resource }) =>
  [resource.status, resource.docStatus, ...codes(resource.verificationStatus)].includes('entered-in-error');
/** Which of some `ends` is a resource's clinical status. None is, if another coding calls it active. */
export const endAmong = ({ clinicalStatus: status }, ...ends) =>
  (hasCode(status, 'active', 'recurrence', 'relapse') ? undefined : ends.find((code) => hasCode(status, code)));
export const isRefuted = ({ resource }) => hasCode(resource.verificationStatus, 'refuted');
/** Who has refuted an entry, and when. Its other dates are those of the illness. */
export function refutationWords(entry) {
  const recorded = string(entry.resource.recordedDate);
  return words(recorded ? 'chart.refutedAt' : 'chart.refutedUndated', dayAndHospital(entry, recorded));
}

/**
 * A line about entries that read the same. `mark` is `danger`, `abnormal`, `check` or empty; lines with a lower `rank` come first.
 * Some of its notes may be `stressed`, and some `folded` on the screen. A line with a `group` stands under that heading.
 * Its last note has what was also sent with the resources in `sentWith`.
 * @type {(entries: Record<string, any>[], about: Record<string, any>) => Record<string, any>}
 */
export function line(entries, { notes = [], mark = '', stressed = [], sentWith = entries.map(({ resource }) => resource), ...about }) {
  const [{ when, at, isFuture, narrative }] = entries;
  const isUnreadable = when && !isFuture && Number.isNaN(at);
  const doubts = [isFuture && words('chart.future'), isUnreadable && words('chart.unreadableDate', { date: when }), unknownWords(entries)].filter(Boolean);
  return {
    rank: 0, value: '', group: '', mark: mark || (doubts.length ? 'check' : ''), when, at, notes: unique([narrative, ...notes, ...doubts, alsoSentWords(sentWith)]),
    stressed: unique([...stressed.filter((each) => notes.includes(each)), ...doubts]), folded: [],
    hospitals: unique(entries.map(({ hospital }) => hospital)).sort(), records: unique(entries.map(({ record }) => record)), ...about,
  };
}

/** A section that is being made: its lines, and what it leaves out, by reason. */
export class Section {
  lines = [];
  #left = [];

  constructor(id) {
    this.id = id;
  }

  /** Fold entries that their source calls ended, refuted or wrong. `why` is the key of the words for the reason. */
  leave(why, entries, name = '') {
    for (const entry of list(entries)) {
      // The unknown modifier may undo the reason to leave it out.
      if (entry.modifiers?.length) this.lines.push(line([entry], { rank: UNCLEAR_RANK, title: name || readable(entry.resource).title, notes: [words(why)] }));
      else this.#left.push({ why, record: entry.record, name });
    }
  }

  /** Leave out the entries for which `isLeft` holds, and return the others. */
  without(why, entries, isLeft, nameOf = /** @type {(entry: any) => string} */ (() => '')) {
    for (const entry of entries.filter(isLeft)) this.leave(why, entry, nameOf(entry));
    return entries.filter((entry) => !isLeft(entry));
  }

  valid(entries) {
    return this.without('chart.left.withdrawn', entries, isWithdrawn);
  }

  done(order = newestFirst) {
    const recordsOf = (left) => unique(left.map(({ record }) => record));
    const leftOut = [...grouped(this.#left, ({ why }) => why)].sort(([a], [b]) => a.localeCompare(b)).map(([why, left]) => ({
      reason: why.split('.').at(-1), why: words(why), records: recordsOf(left), named: [...grouped(left, ({ name }) => name)].map(([name, same]) => ({ name, records: recordsOf(same) })),
    }));
    return { id: this.id, lines: this.lines.sort((a, b) => a.rank - b.rank || order(a, b) || textOf(a).localeCompare(textOf(b))), leftOut };
  }
}

// It decides the order of lines that are otherwise equal, so that the order of arrival does not.
const textOf = ({ title, value, hospitals, notes, range }) => [title, value, hospitals, notes, range].join(' ');

/** Return a function that follows a reference of an entry. "Practitioner/1" is somebody else at the next hospital. */
export function finder(entries) {
  const known = new Map();
  for (const { hospital, record, versions = [], fullUrl, resource, type } of entries) {
    // In a Bundle, entries refer to each other.
    for (const name of [fullUrl, `${type}/${string(resource.id)}`].filter(Boolean)) known.set(`${record}\n${name}`, resource);
    for (const version of versions) known.set(`urn:caretrace:record:${version}`, resource);
    // Another system of the hospital may use the same id, so a medicine is never found by it.
    if (string(resource.id) && type !== 'Medication') known.set(`${hospital}\n${type}/${resource.id}`, resource);
  }
  return ({ hospital, record, resource }, reference) => {
    const name = string(reference?.reference);
    if (name.startsWith('#')) return list(resource.contained).find((each) => each?.id === name.slice(1));
    const short = name.split('/').slice(-2).join('/');
    return [name, `${record}\n${name}`, `${record}\n${short}`, `${hospital}\n${short}`].map((key) => known.get(key)).find(Boolean);
  };
}

export function personName(resource) {
  const name = list(resource?.name).find((each) => each?.use === 'official') ?? list(resource?.name)[0];
  return string(name) || string(name?.text)
    || [...list(name?.prefix), ...list(name?.given), name?.family].map(string).filter(Boolean).join(' ');
}

/** "by Dr Ada Moor": the first of some references that has a name, or else the hospital. */
export function byWhom(find, entry, ...references) {
  const names = references.flatMap(list).map((reference) => {
    const found = find(entry, reference);
    return string(reference?.display) || personName(found?.resourceType === 'PractitionerRole' ? find(entry, found.practitioner) : found);
  });
  return words('chart.by', { who: names.find(Boolean) ?? entry.hospital });
}
