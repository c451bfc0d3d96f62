// What all sections of the summary share: how they read FHIR elements, group entries, and count what they leave out.
// Files come from many systems, so nothing here relies on a field being there, or of its kind.
import { list, readable } from '../../js/fhir.js';
import { hasWords, stated, words } from '../../words/words.js';

export { list };
const UNCLEAR_RANK = 20;
const YEAR_MS = 365.25 * 24 * 3600 * 1000;

export const string = (value) => (typeof value === 'string' ? value.trim() : '');
// JavaScript takes null and "" for 0, and no result may come of nothing.
export const numeric = (value) => (typeof value === 'number' || string(value) ? Number(value) : NaN);
export const isNumber = (value) => Number.isFinite(numeric(value));
export const unique = (values) => [...new Set(values.filter(Boolean))];
export const day = (moment) => string(moment).slice(0, 10);
export const instant = (moment) => Date.parse(string(moment)) || 0;
export const yearsBetween = (earlier, later) => (instant(later) - instant(earlier)) / YEAR_MS;
export const dayWords = (moment) => (day(moment) ? stated(day(moment)) : words('chart.undated'));
/** The places of a sentence such as "stopped {day} at {hospital}". */
export const dayAndHospital = (entry, when = entry.when) => ({ day: dayWords(when), hospital: entry.hospital });

export const codings = (concept) => list(concept?.coding).filter(Boolean);
export const codes = (concept) => (string(concept) ? [concept] : codings(concept).map(({ code }) => string(code)).filter(Boolean));
export const hasCode = (concept, ...wanted) => codes(concept).some((code) => wanted.includes(code));
export const rawName = (concept) => string(concept?.text) || codings(concept).map(({ display }) => string(display)).find(Boolean)
  || codes(concept)[0] || '';
// SNOMED CT writes the kind of a concept behind its name: "Migraine (disorder)".
const TAGS = ['disorder', 'finding', 'situation', 'person', 'procedure', 'regime/therapy', 'event', 'substance', 'organism', 'product',
  'physical object', 'qualifier value', 'medicinal product', 'clinical drug', 'occupation', 'social concept'];
export const TAG = new RegExp(` \\((${TAGS.join('|')})\\)$`);
export const named = (concept) => rawName(concept).replace(TAG, '');
/** Two concepts are the same if they share one of these: a code, or the name. */
export const keysOf = (concept, name = named(concept).toLowerCase()) =>
  [...codings(concept).filter(({ code }) => string(code)).map(({ system, code }) => `${string(system)}|${code}`), name];

export const momentOf = (resource) => [resource.effectiveDateTime, resource.effectiveInstant, resource.effectivePeriod?.start,
  resource.occurrenceDateTime, resource.performedDateTime, resource.performedPeriod?.start, resource.authoredOn,
  resource.whenHandedOver, resource.dateAsserted, resource.recordedDate, resource.onsetDateTime, resource.onsetPeriod?.start,
  resource.date, resource.context?.period?.start, resource.period?.start, resource.issued, resource.meta?.lastUpdated]
  .map(string).find(Boolean) ?? '';

export const statusWords = (status) => (hasWords(`status.${status}`) ? words(`status.${status}`) : string(status));
/** What people wrote beside the codes. */
export const notesOf = (resource) => unique([
  ...[resource, ...list(resource.reaction)].flatMap((each) => list(each?.note)).map((note) => string(note) || string(note?.text)),
  ...list(resource.reaction).map((each) => string(each?.description)), string(resource.comment), ...list(resource.statusReason).map(named),
]);
/** The sentence for a line whose entries have elements that the page does not understand; else empty. */
export function unknownWords(entries) {
  const names = unique(entries.flatMap(({ unknown = [] }) => unknown));
  return names.length ? words('chart.notUnderstood', { names: names.join(', ') }) : '';
}

export const newestFirst = (a, b) => instant(b.when) - instant(a.when);

/** Group the entries that share a key, directly or through others. Each group has its newest entry first. */
export function alike(entries, keys) {
  const leaders = entries.map((_, place) => place);
  function leaderOf(start) {
    let place = start;
    while (leaders[place] !== place) [leaders[place], place] = [leaders[leaders[place]], leaders[place]];
    return place;
  }
  const first = new Map();
  for (const [place, entry] of entries.entries()) {
    for (const key of keys(entry).filter(Boolean)) {
      if (first.has(key)) leaders[leaderOf(place)] = leaderOf(first.get(key));
      else first.set(key, place);
    }
  }
  return [...grouped(entries, (_, place) => leaderOf(place)).values()].map((group) => group.sort(newestFirst));
}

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
export const isRefuted = ({ resource }) => hasCode(resource.verificationStatus, 'refuted');

/**
 * A line about some entries. `mark` is `danger`, `abnormal`, `check` or empty; lines with a lower `rank` come first.
 * Some of its notes may be `stressed`, and some `folded` where room is short.
 */
export function line(entries, { notes = [], mark = '', stressed = [], ...about }) {
  const unknown = unknownWords(entries);
  return {
    rank: 0, value: '', mark: mark || (unknown && 'check'), when: day(entries[0].when), notes: unique([...notes, unknown]), isUnclear: Boolean(unknown),
    stressed: unique([...stressed, unknown]), folded: [],
    hospitals: unique(entries.map(({ hospital }) => hospital)), records: unique(entries.map(({ record }) => record)), ...about,
  };
}

/** A section that is being made: its lines, and what it leaves out, by reason. */
export class Section {
  lines = [];
  #left = [];

  constructor(id) {
    this.id = id;
  }

  /** Count entries instead of showing them. `why` is the key of the words for the reason. */
  leave(why, entries, name = '') {
    for (const entry of list(entries)) {
      // The unknown modifier may undo the reason to leave it out.
      if (entry.modifiers?.length) this.lines.push(line([entry], { rank: UNCLEAR_RANK, title: name || readable(entry.resource).title, notes: [words(why)] }));
      else this.#left.push({ why, record: entry.record, name });
    }
  }

  /** Leave out the entries for which `isLeft` holds, and return the others. */
  without(why, entries, isLeft, nameOf = () => '') {
    for (const entry of entries.filter(isLeft)) this.leave(why, entry, nameOf(entry));
    return entries.filter((entry) => !isLeft(entry));
  }

  valid(entries) {
    return this.without('chart.left.withdrawn', entries, isWithdrawn);
  }

  /** Show the first `most` of some lines that are not too old, and count the others. */
  showSome(lines, most, why, isOld = () => false) {
    for (const [place, each] of [...lines].sort(inOrder).entries()) {
      if (each.isUnclear || (place < most && !isOld(each))) this.lines.push(each);
      else this.leave(why, each.records.map((record) => ({ record })), each.title);
    }
  }

  done() {
    const recordsOf = (left) => unique(left.map(({ record }) => record));
    const leftOut = [...grouped(this.#left, ({ why }) => why)].map(([why, left]) => ({
      why: words(why), records: recordsOf(left), named: [...grouped(left, ({ name }) => name)].map(([name, same]) => ({ name, records: recordsOf(same) })),
    }));
    return { id: this.id, lines: this.lines.sort(inOrder), leftOut };
  }
}

const inOrder = (a, b) => a.rank - b.rank || newestFirst(a, b) || a.title.localeCompare(b.title);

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

function personName(resource) {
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
