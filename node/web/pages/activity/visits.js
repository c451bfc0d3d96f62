// Turns the lines of a patient's list into people and days. Nothing here draws or asks the node.
//
// A line's `origin` is 'ledger' for the trail, 'ehr' for a hospital's own log, or 'repeat' for a record that was read
// again. A line of a hospital's log has `same` if the ledger has that reading too (js/looks.js).
// `came` says what came of a line. Each value has its sentence as `seen.VALUE` in words/en.js. The less obvious ones:
// * 'opened': an emergency access. 'noEmergency': a refused one.
// * 'permitted': a read that was permitted, but not served.
// * 'ehr': a look in the hospital's own system. 'inList': a list there named the patient.
// * 'office': the hospital's administration looked the patient up. 'shown': a look that is logged once a day.
// * 'listed': a look at the list of records. 'copied': a hospital got a copy to keep.
// * 'treats' and 'treated': a hospital declared a treatment, or ended it.
// * 'misfiled': a read of the patient's records while they were in another patient's chart.
import { LETTERS, typedId } from '../../js/bytes.js';
import { employerOf, foldOf, isDaily, personKey } from '../../js/looks.js';
import { hasRead } from '../names.js';

/**
 * @typedef {Record<string, any>} Line one entry of `GET /v1/looks`, or of a proof
 * @typedef {{ came: string, who: string, dayMs: number, first: Line, lines: Line[] }} Visit what one person did on one
 *   day, by what `came` of it. `first` is the newest line
 * @typedef {{ member: string, dayMs: number, lastDayMs: number, people: Visit[] }} Team those who used a file repeatedly
 *   during a stay, from `dayMs` on. Each has one visit for all its days
 * @typedef {{ newest: Line, count: number, records: Record<string, number>, all_records?: Record<string, number> }} Group
 *   one entry of `GET /v1/looks/summary`
 */

const HOUR_MS = 3_600_000;
const TEAM_MIN = 3;
const SAME_SHIFT_MS = 3 * HOUR_MS;
/** @type {Record<string, string>} */
const SENTENCES = {
  'list-records': 'listed', 'hold-record': 'copied', 'refused-often': 'often', 'declare-treatment': 'treats', 'end-treatment': 'treated',
  'export-for-study': 'exported',
};
/** @type {Record<string, string>} The sentences for what a hospital says about other files, and about refused openings. */
const NOTICES = { 'read-misfiled': 'misfiled', 'other-file': 'otherFile', 'open-blocked': 'turnedAway', 'open-without-access': 'noAccess' };
/** What counts as a look at a patient's data, from the most to the least that it shows. */
const LOOKS = ['read', 'misfiled', 'copied', 'exported', 'ehr', 'opened', 'shown', 'listed', 'office'];
const BOOKKEEPING = ['treats', 'treated', 'listed', 'otherFile'];
const EHR_EXPORT = 'chart in the EHR, as an export'; // As in cli/commands/source.py.
const SEARCH_BY_HOSPITAL = 'name, in a search by another hospital'; // As in node/hospital/access_log/notices.py.

/** @type {(a: Line, b: Line) => number} */
export const newestFirst = (a, b) => Number(a.time < b.time) - Number(a.time > b.time);

/**
 * Local midnight of a moment's day, or of a day that many days later.
 * @param {string | number} moment
 */
export function dayOf(moment, later = 0) {
  const date = new Date(moment);
  return new Date(date.getFullYear(), date.getMonth(), date.getDate() + later).getTime();
}

/**
 * Whether the patient herself has acted, in any of her charts, or the delegate who looks at this page.
 * @param {any} here
 * @param {string[]} charts
 * @param {Line} line
 */
export const isOwn = ({ me }, charts, { actor }) => actor === me.did || charts.includes(actor);

/**
 * Which sentence a line gets on a person's card; null if it is shown in another place.
 * @param {Line} line
 * @param {string} patient
 * @returns {string | null}
 */
export function cameOf(line, patient) {
  const { action, state, code, origin } = line;
  if (origin === 'repeat' || line.same) return 'read';
  if (line.mistaken) return 'mistaken';
  const fold = foldOf(/** @type {any} */ (line));
  if (isDaily(/** @type {any} */ (line))) return line.what === EHR_EXPORT ? 'ehr' : 'shown';
  if (line.source?.endsWith('caretrace-offices') && !fold) return NOTICES[action] ?? 'office';
  if (origin === 'ehr') return line.outcome !== 'ok' ? 'ehrFailed' : fold === 'lists' ? 'inList' : 'ehr';
  // The emergencies of this key have cards of their own.
  if (action === 'emergency') return state === 'denied' ? 'noEmergency' : line.patient === patient ? null : 'opened';
  if (action !== 'read') return state === 'done' ? SENTENCES[action] ?? null : null;
  if (hasRead({ state })) return 'read';
  if (state !== 'denied') return 'permitted';
  // Other refusals have nothing to do with consents, such as that of a record that the patient had erased.
  return code === 'consent.denied' ? 'refused' : 'failed';
}

/**
 * Whether a line is a declaration, a view of the list of records, or another hospital's search for her chart.
 * @param {Line} line
 */
export function isBookkeeping(line) {
  const came = cameOf(line, '') ?? '';
  const isMatching = came === 'office' && line.what === SEARCH_BY_HOSPITAL;
  const isList = came === 'shown' && line.what === 'list of records';
  return isMatching || isList || BOOKKEEPING.includes(came);
}

/**
 * The code of a person differs between two hospital numbers of one patient, so a name counts where there is one.
 * @param {Line} line
 * @returns {string}
 */
const whoOf = (line) => (line.origin === 'ehr' && line.actor_name ? personKey(employerOf(line), line.actor_name) : line.actor);

/**
 * @template T
 * @param {T[]} all
 * @param {(each: T) => unknown} keyOf
 * @returns {T[][]} the groups, in the order of their first items
 */
export function groupsOf(all, keyOf) {
  const groups = new Map();
  for (const each of all) {
    const key = keyOf(each);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(each);
  }
  return [...groups.values()];
}

/**
 * @param {Line[]} lines the newest first
 * @param {string} patient
 * @returns {Visit[]}
 */
export function visitsOf(lines, patient) {
  const visits = withEmergencyRepeats(lines).map((line) => {
    const first = line.same ?? line;
    return { came: cameOf(line, patient) ?? '', who: whoOf(first), dayMs: dayOf(first.time), first, lines: [line] };
  });
  return groupsOf(visits.filter(({ came }) => came), (visit) => `${visit.dayMs} ${visit.who} ${visit.came} ${isEmergencyRead(visit)}`).map(joined);
}

/**
 * A hospital's log names no emergency when a record is opened again, and a consent may have an emergency's purpose too.
 * So a repeat belongs to the last read before it. The ledger has an outage's reads only later than their `claimed_time`.
 * @param {Line[]} lines
 * @returns {Line[]}
 */
function withEmergencyRepeats(lines) {
  const keyOf = (/** @type {Line} */ { actor, record, purpose }) => `${actor} ${record} ${purpose}`;
  // A line of a proof has no `origin`.
  const reads = lines.filter(({ origin = 'ledger', action, state }) => origin === 'ledger' && action === 'read' && state !== 'denied')
    .map((line) => ({ key: keyOf(line), time: line.claimed_time ?? line.time, emergency: line.emergency })).sort(newestFirst);
  const readsOf = new Map(groupsOf(reads, ({ key }) => key).map((same) => [same[0].key, same]));
  const isInEmergency = (/** @type {Line} */ repeat) => readsOf.get(keyOf(repeat))?.find(({ time }) => time <= repeat.time)?.emergency;
  return lines.map((line) => (line.origin === 'repeat' && isInEmergency(line) ? { ...line, emergency: true } : line));
}

/**
 * Such reads are a visit of their own, because no consent has permitted them.
 * @param {Visit} visit
 */
export const isEmergencyRead = ({ came, first }) => came === 'read' && Boolean(first.emergency);

/** @param {Visit[]} visits of one person, the newest first */
const joined = (visits) => ({ ...visits[0], lines: visits.flatMap(({ lines }) => lines) });

/** @param {Visit} visit */
const isRoutine = ({ came, lines }) => came === 'ehr' || (came === 'read' && lines.every((line) => (line.same ?? line).ground === 'treatment'));

/** @param {Visit[]} visits of one person, the newest first */
function isRepeated(visits) {
  const { lines } = joined(visits);
  return Date.parse(lines[0].time) - Date.parse(lines[lines.length - 1].time) >= HOUR_MS;
}

/**
 * Keep the people who have looked at least once within hours of another one. Somebody who always looks alone, such as a
 * curious employee at night, must not be shown as a member of the team.
 * @param {Visit[][]} people the visits of each
 */
function withColleagues(people) {
  const looks = people.flat().flatMap(({ who, lines }) => lines.map(({ time }) => ({ who, ms: Date.parse(time) }))).sort((a, b) => a.ms - b.ms);
  const accompanied = new Set(looks.slice(1).flatMap((look, i) =>
    (look.who !== looks[i].who && look.ms - looks[i].ms <= SAME_SHIFT_MS ? [look.who, looks[i].who] : [])));
  return people.filter(([{ who }]) => accompanied.has(who));
}

/**
 * Split the visits at one hospital wherever a whole day has none.
 * @param {Visit[]} visits the newest first
 */
function staysOf(visits) {
  let stay = 0;
  const numbers = new Map(visits.map((visit, i) => [visit, (stay += Number(i > 0 && visit.dayMs < dayOf(visits[i - 1].dayMs, -1)))]));
  return groupsOf(visits, (visit) => numbers.get(visit));
}

/**
 * Put the team of each stay together, behind everybody else of its days. No hospital says who belongs to a team. It is
 * at least three people who each came back after an hour or more, and shared a shift, on days without a gap.
 * @param {Visit[]} visits the newest first
 * @returns {(Visit | Team)[]}
 */
export function withTeams(visits) {
  const stays = groupsOf(visits.filter(isRoutine), ({ first }) => first.member).flatMap(staysOf);
  const found = stays.map((stay) => withColleagues(groupsOf(stay, ({ who, came }) => `${who} ${came}`).filter(isRepeated)))
    .filter((people) => new Set(people.map(([{ who }]) => who)).size >= TEAM_MIN);
  const teams = found.map((people) => {
    const days = people.flat().map(({ dayMs }) => dayMs);
    return { member: people[0][0].first.member, dayMs: Math.min(...days), lastDayMs: Math.max(...days), people: people.map(joined) };
  });
  const inTeams = new Set(found.flat(2));
  return [...visits.filter((visit) => !inTeams.has(visit)), ...teams].sort((a, b) => b.dayMs - a.dayMs);
}

/** @param {string} text */
const plain = (text) => text.normalize('NFD').replace(/\p{M}/gu, '').toLowerCase().replaceAll('ß', 'ss');
/**
 * Whether a text has all typed words, in any order and with or without accents.
 * @param {string} text
 * @param {string} typed
 */
export const hasTyped = (text, typed) => plain(typed).split(/[\s,.]+/).every((word) => plain(text).includes(word));

/**
 * What a line shows of a patient's data, as one of `LOOKS`; null if it is no look by a person.
 * @param {Line} line
 */
export function lookOf(line) {
  // Without a patient, an emergency counts too.
  const came = foldOf(/** @type {any} */ (line)) ? null : cameOf(line, '');
  return came && LOOKS.includes(came) ? came : null;
}

/**
 * The id of the study for which a line was made. A line from a proof has it as bytes.
 * @param {Line} line
 * @returns {string | undefined}
 */
export const studyOf = ({ study, said }) => (said?.study ? typedId(LETTERS.study, said.study) : study);

/**
 * Everybody who looked, once, with the group that shows the most of each chart. The newest come first.
 * @param {Group[]} groups
 * @param {(did: string) => string | false} nameOf
 * @returns {(Group & { came: string })[]}
 */
export function lookersOf(groups, nameOf) {
  const looks = groups.map((group) => ({ ...group, came: lookOf(group.newest) ?? '' })).filter(({ came }) => came)
    .sort((a, b) => newestFirst(a.newest, b.newest));
  const withKeys = looks.map(({ newest }) => newest).filter(({ origin, actor }) => origin !== 'ehr' && nameOf(actor));
  // A hospital's own system may log somebody who has a key.
  const dids = new Map(withKeys.map((line) => [personKey(line.actor_member ?? line.member, nameOf(line.actor)), line.actor]));
  // The lowest rank shows the most. Of two groups of one kind, first reads come before repeated ones.
  /** @param {typeof looks[0]} look */
  const rank = ({ came, newest }) => 2 * LOOKS.indexOf(came) + Number(newest.origin === 'repeat');
  const people = groupsOf(looks, ({ newest }) => dids.get(whoOf(newest)) ?? whoOf(newest)).map((own) => {
    const sorted = [...own].sort((a, b) => rank(a) - rank(b) || b.count - a.count);
    const [best] = sorted;
    const alike = sorted.filter((each) => rank(each) === rank(best));
    // Two groups of one chart may have the same records.
    const counted = best.newest.origin === 'ehr' ? alike : groupsOf(alike, ({ newest }) => newest.patient).map(([first]) => first);
    /** @type {Record<string, number>} */
    const records = {};
    for (const [kind, count] of counted.flatMap((each) => Object.entries(each.all_records ?? each.records))) records[kind] = (records[kind] ?? 0) + count;
    return { ...best, records, count: counted.reduce((sum, { count }) => sum + count, 0) };
  });
  // An export's row names the study, which may have had several leaders.
  return groupsOf(people, ({ came, newest }) => (came === 'exported' && studyOf(newest)) || whoOf(newest)).map(([first]) => first);
}

/**
 * Sum up lines of a proof as the node sums up its own.
 * @param {Line[]} lines the newest first
 * @returns {Group[]}
 */
export const summarized = (lines) => groupsOf(lines, (line) => `${line.actor} ${lookOf(line)}`).map((same) => {
  const records = groupsOf(same.filter(({ record }) => record), ({ record }) => record).map(([line]) => line);
  const kinds = groupsOf(records, ({ category }) => category).map((some) => [some[0].category ?? '', some.length]);
  return { newest: same[0], count: same.length, records: Object.fromEntries(kinds) };
});

/**
 * Compare a hospital's summary with a proof that is complete after `fromMs` and up to `untilMs`. The result has the
 * `groups` to show, and the proved lines that the hospital has `omitted`.
 * @param {Group[]} listed
 * @param {Line[]} proved the newest first
 * @param {{ patient: string, fromMs: number, untilMs: number }} proof
 */
export function withProved(listed, proved, { patient, fromMs, untilMs }) {
  /** @param {Line} line */
  const keyOf = (line) => `${line.actor} ${lookOf(line)}`;
  /** @param {Line} line */
  const isOfTrail = (line) => line.origin === 'ledger' && line.patient === patient;
  const looks = proved.filter(lookOf);
  const [signed, said] = [looks, listed.map(({ newest }) => newest).filter(isOfTrail)].map((lines) => new Set(lines.map(keyOf)));
  // A reading that was permitted at the end of the proof may have been served since.
  const readers = new Set(proved.filter(({ action, state }) => action === 'read' && state !== 'denied').map(({ actor }) => actor));
  /** @param {Line} line */
  const isInvented = (line) => isOfTrail(line) && lookOf(line) && Date.parse(line.time) > fromMs && Date.parse(line.time) <= untilMs
    && !signed.has(keyOf(line)) && !(line.action === 'read' && readers.has(line.actor));
  const omitted = looks.filter((line) => !said.has(keyOf(line)));
  return { groups: [...listed.filter(({ newest }) => !isInvented(newest)), ...summarized(omitted)], omitted };
}
