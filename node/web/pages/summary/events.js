// Stays, operations and letters as the events of a timeline, with a lane for each hospital.
import { readable } from '../../js/fhir.js';
import { words } from '../../words/words.js';
import { visitWords, withVisitCancellations } from './cancellations.js';
import { excerptOf, isImageStudy, isMessage } from './derived.js';
import { finder, grouped, instant, isWithdrawn, list, named, statusWords, string, unique, unknownWords } from './entries.js';
import { reasonsOf } from './last_stay.js';
import { withAddendumMark, withoutEnvelopes } from './notes.js';
import { isOperation, isRoutine } from './procedures.js';
import { dispositionOf, isUnclosedVisit, repeatedStays, stayClass } from './stays.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {'stay' | 'visit' | 'operation' | 'procedure' | 'letter' | 'image'} Kind */
/**
 * @typedef {object} CareEvent
 * @property {Kind} kind
 * @property {string} title
 * @property {string[]} notes
 * @property {string} start Empty if it is not stated.
 * @property {string} end
 * @property {boolean} goesOn
 * @property {string} hospital
 * @property {string} record
 */

const NEVER_HAPPENED = ['cancelled', 'planned', 'not-done', 'preparation', 'superseded'];
const AS_EXPECTED = ['finished', 'completed', 'current', 'final'];
// The type '' is a record that is no FHIR resource, such as a plain text.
const LETTERS = ['DocumentReference', 'Composition', 'ClinicalImpression', ''];
const DAY_MS = 86_400_000;
const TICKS_MAX = 6;

/**
 * @param {Entry} entry
 * @param {string} title
 * @returns {Kind | null}
 */
function kindOf(entry, title) {
  const { type, resource } = entry;
  if (type === 'Encounter') return stayClass(resource) || resource.hospitalization ? 'stay' : 'visit';
  if (type === 'Procedure') return isOperation(title) ? 'operation' : isRoutine(title) ? null : 'procedure';
  if (isImageStudy(entry)) return 'image';
  return LETTERS.includes(type) && !isMessage(entry) && !excerptOf(entry) ? 'letter' : null;
}

/**
 * Return the events, the newest first, and those without a date last.
 * @param {Entry[]} entries
 * @returns {CareEvent[]}
 */
export function eventsOf(entries) {
  const find = finder(entries);
  /** @type {Entry[]} */
  const distinct = withoutEnvelopes(withVisitCancellations(entries, find));
  const happened = distinct.filter((entry) => !isWithdrawn(entry) && !NEVER_HAPPENED.includes(entry.resource.status));
  const repeats = repeatedStays(happened);
  /** @type {(stay: Entry) => string[]} The types and reasons that only its repeats have. */
  const detailsOf = (stay) => [...repeats].filter(([, its]) => its === stay)
    .flatMap(([{ resource }]) => [...list(resource.type), ...list(resource.reasonCode)].map(named));
  return happened.filter((entry) => !repeats.has(entry)).flatMap((entry) => {
    const { resource, type, when, hospital, record } = entry;
    const title = named({ text: entry.details?.name || readable(resource).title });
    const kind = kindOf(entry, title);
    if (!kind) return [];
    const end = string((resource.period ?? resource.performedPeriod)?.end);
    const status = AS_EXPECTED.includes(resource.status) || isUnclosedVisit(entry) ? '' : statusWords(resource.status);
    const reasons = kind === 'stay' ? [...reasonsOf(entry, entries, find), ...detailsOf(entry), dispositionOf(entry, entries, find)] : list(resource.reasonCode).map(named);
    return [{
      kind, hospital, record, title: title && title !== type ? withAddendumMark(title, resource) : words(`timeline.kind.${kind}`),
      start: instant(when) ? when : '', end: instant(end) > instant(when) ? end : '', goesOn: resource.status === 'in-progress' && !end,
      notes: unique([...reasons, visitWords(entry), status, unknownWords([entry]), entry.details?.hasFailed ? words('chart.noFileDetails') : '']),
    }];
  }).sort((a, b) => Number(!a.start) - Number(!b.start) || instant(b.start) - instant(a.start));
}

/**
 * Return the first days of some months between two moments, at even steps.
 * @param {number} from
 * @param {number} to
 */
function ticksBetween(from, to) {
  const months = (to - from) / (30.44 * DAY_MS);
  const step = [1, 3, 6, 12, 24, 60, 120, 240].find((each) => months / each <= TICKS_MAX) ?? Math.ceil(months / 12 / TICKS_MAX) * 12;
  const first = new Date(from);
  const ticks = [];
  for (let month = (Math.floor((first.getUTCFullYear() * 12 + first.getUTCMonth()) / step) + 1) * step; ; month += step) {
    const at = new Date(0).setUTCFullYear(Math.floor(month / 12), month % 12);
    if (!(at <= to)) return ticks;
    ticks.push({ at, isYear: step >= 12 });
  }
}

/**
 * Return the events of the last `years`, and their lanes. Places are percentages of the width.
 * @param {CareEvent[]} all
 * @param {string} now
 * @param {number} years
 */
export function timelineOf(all, now, years = Infinity) {
  const endOf = (/** @type {CareEvent} */ { start, end, goesOn }) => instant(goesOn ? now : end || start);
  const since = instant(now) - years * 365.25 * DAY_MS;
  const events = all.filter((each) => !each.start || endOf(each) >= since);
  const dated = events.filter(({ start }) => start);
  const to = dated.reduce((last, each) => Math.max(last, endOf(each)), instant(now));
  const from = Number.isFinite(since) ? since : dated.reduce((first, { start }) => Math.min(first, instant(start)), to - 60 * DAY_MS);
  const placeOf = (/** @type {number} */ at) => 2 + (96 * (Math.max(at, from) - from)) / (to - from);
  /** @type {[string, CareEvent[]][]} */
  const byHospital = [...grouped(dated, (/** @type {CareEvent} */ { hospital }) => hospital)];
  return {
    events,
    ticks: ticksBetween(from, to).map((tick) => ({ ...tick, place: placeOf(tick.at) })),
    lanes: byHospital.sort(([a], [b]) => a.localeCompare(b)).map(([hospital, its]) => ({
      hospital, marks: its.map((event) => ({ event, from: placeOf(instant(event.start)), to: placeOf(endOf(event)) })),
    })),
  };
}
