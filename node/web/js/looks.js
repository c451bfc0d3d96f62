// The one list of accesses as a node answers it: other keys' trails, and hospitals' own logs (docs/spec/access-log.md).
import { hex, utf8 } from './bytes.js';
import { sign } from './keys.js';
import { get, nowS } from './node.js';

const PASS_S = 3600;
const SAME_READ_MS = 300_000;
const TITLES = new Set(['dr', 'prof', 'med', 'md', 'rn']);

/** The query that names a patient. Its pass lets this node ask other hospitals, which answer nobody without one. */
export async function whose(me, status, patient) {
  if (me.kind === 'staff') return { patient };
  const untilS = nowS() + PASS_S;
  const signature = await sign(me, utf8(`CARETRACE/log-pass/1 ${status.chain_id} ${status.member} ${patient} ${untilS}`));
  return { patient, pass: [patient, me.did, untilS, hex(signature)].join('.') };
}

export const fetchLooks = async (me, status, patient, query) => get(me, '/v1/looks', { ...await whose(me, status, patient), ...query });

/** Move each mark into the line that it calls mistaken, as `mistaken`. So does node/hospital/access_log/entries.py. */
export function withMarks(lines) {
  const isMark = ({ action, source }) => action === 'mark-mistaken' && source?.endsWith('caretrace-offices');
  const marks = new Map();
  for (const mark of lines.filter(isMark)) {
    const key = `${mark.member} ${mark.purpose?.split(' ')[0]}`;
    marks.set(key, [...marks.get(key) ?? [], mark]);
  }
  const others = lines.filter((line) => !isMark(line)).map((line) => {
    const mark = marks.get(`${line.member} ${line.line}`)?.pop();
    return mark ? { ...line, mistaken: { reason: mark.what } } : line;
  });
  return [...others, ...[...marks.values()].flat()];
}

/** Whether a practitioner has opened the chart and got no record. The line's `purpose` is their hospital. */
export const isRefusedOpening = ({ action, source }) => ['open-blocked', 'open-without-access'].includes(action) && Boolean(source?.endsWith('caretrace-offices'));

/** The hospital of the person in a line of a hospital's own log. */
export function employerOf(line) {
  if (isRefusedOpening(line)) return line.purpose;
  const isMisfiled = line.action === 'read-misfiled' && line.source?.endsWith('caretrace-offices');
  return (isMisfiled && line.what?.split(', as staff of ')[1]) || line.actor_member || line.member;
}

/** The reader's hospital and the patient's both log a refused opening. Keep that of the reader's, which answers a complaint. */
export function withoutEchoes(lines) {
  const keyOf = ({ time, action, purpose }) => `${Date.parse(time)} ${action} ${purpose}`;
  const kept = new Map();
  for (const line of lines.filter(isRefusedOpening)) if (!kept.has(keyOf(line)) || line.member === line.purpose) kept.set(keyOf(line), line.member);
  return lines.filter((line) => !isRefusedOpening(line) || kept.get(keyOf(line)) === line.member);
}

/** Whether a line stands for all accesses of its kind on its day. As in node/hospital/access_log/entries.py. */
export const isDaily = ({ purpose, source }) => purpose === 'logged once a day' && Boolean(source?.endsWith('caretrace-offices'));

/** Where a line is folded at the end of the list, if it is. */
export function foldOf({ origin, actor_role: role, what }) {
  if (origin !== 'ehr') return null;
  return role === 'program' ? 'programs' : what === 'list of patients' ? 'lists' : null;
}

/** A hospital and a name in a form that is equal for "Dr Ben Osei" and "OSEI, Ben". */
export function personKey(member, name) {
  const parts = new Set(name.toLowerCase().match(/[\p{L}\p{N}]+/gu));
  return [member, ...[...parts].filter((part) => !TITLES.has(part)).sort()].join(' ');
}

/**
 * Leave out each refused opening whose attempt the ledger has too, as a refused read. `nameOf` returns the name for a DID.
 * A log names a practitioner by their DID if it knows no name.
 */
export function withoutLoggedRefusals(lines, nameOf) {
  const refusals = new Map();
  for (const { member, actor, time } of lines.filter(({ origin, action, state }) => origin === 'ledger' && action === 'read' && state === 'denied')) {
    const key = personKey(member, nameOf(actor) || actor);
    if (!refusals.has(key)) refusals.set(key, []);
    refusals.get(key).push(Date.parse(time));
  }
  const isOnLedger = (line) => (refusals.get(personKey(line.purpose, line.actor_name ?? '')) ?? []).some((ms) => Math.abs(ms - Date.parse(line.time)) <= SAME_READ_MS);
  return lines.filter((line) => !isRefusedOpening(line) || !isOnLedger(line));
}

/**
 * Give `same` to each line of a hospital's system that logs a reading which the ledger has too: the line of that reading.
 * `nameOf` returns the name for a DID. So does node/hospital/access_log/entries.py.
 */
export function withSameReads(lines, reads, nameOf) {
  // By person and period, so that a search needs only three periods.
  const byPerson = new Map();
  const keyOf = ({ member, time }, name, step = 0) => `${personKey(member, name)} ${Math.floor(Date.parse(time) / SAME_READ_MS) + step}`;
  for (const read of reads.filter(({ actor }) => nameOf(actor))) {
    const key = keyOf(read, nameOf(read.actor));
    if (!byPerson.has(key)) byPerson.set(key, []);
    byPerson.get(key).push(read);
  }
  return lines.map((line) => {
    const mayBe = line.origin === 'ehr' && line.actor_name && line.actor_role !== 'operator' && !foldOf(line) && !line.mistaken && line.outcome === 'ok' && ['read', 'query'].includes(line.action);
    const isNear = ({ time }) => Math.abs(Date.parse(time) - Date.parse(line.time)) <= SAME_READ_MS;
    const same = mayBe && [1, 0, -1].flatMap((step) => byPerson.get(keyOf(line, line.actor_name, step)) ?? []).find(isNear);
    return same ? { ...line, same } : line;
  });
}
