// What a read rests on, and what a patient has decided, for the privacy officer's lists.
//
// A line is an entry of the access history (`LedgerLook` in caretrace/answers/access_log.py). Its `ground` is set if
// something other than a consent permitted it, such as a treatment. `grantees` are those whom a decision names, and
// `groups` those of them that are roles ("hospital/role"), care teams or studies. `is_upkeep`: a hospital has revoked
// what the patient's account had granted. `copied_from` is the decision that it has repeated.
import { hasWords, listed, time, words } from '../../words/words.js';
import { treatingAt } from '../provisions.js';

// As the commands shorten ids. They accept this form too.
const SHORT_ID_LENGTH = 12;
const DECISIONS = ['grant', 'revoke', 'exclude', 'end-exclusion', 'delegate', 'end-delegation'];
const COPIED_WITHIN_MS = 600_000;

/** @param {{ action: string }} line */
export const isConsentChange = ({ action }) => DECISIONS.includes(action);

/**
 * Whether the patient herself has acted, also on a chart that she has added to her account.
 * @param {{ actor: string, patient?: string, is_patient?: boolean }} line
 */
export const isByPatient = (line) => line.actor === line.patient || Boolean(line.is_patient);

/**
 * Her pages repeat a decision in each chart that she has added, and that chart's hospital repeats a revocation.
 * Keep the first chart's entry, with the ids of its `copies`. A revocation whose original is not listed stands for it.
 * @param {any[]} lines
 */
export function withoutCopies(lines) {
  const decisions = lines.filter((line) => isConsentChange(line) && line.consent);
  /** @type {Map<any, any>} */
  const originals = new Map();
  for (const copy of decisions.filter(({ actor, patient }) => actor !== patient)) {
    /** @param {any} line */
    const apartMs = (line) => Math.abs(Date.parse(line.time) - Date.parse(copy.time));
    // A hospital's copy names its original. Her own does not: that is her equal decision at about the same time.
    /** @param {any} line */
    const isOriginal = (line) => (copy.copied_from
      ? line.action === copy.action && line.consent === copy.copied_from.consent && line.outcome === 'ok'
      : line.actor === copy.actor && line.patient === copy.actor && apartMs(line) <= COPIED_WITHIN_MS && termsOf(line) === termsOf(copy));
    const [original] = decisions.filter(isOriginal).sort((a, b) => apartMs(a) - apartMs(b));
    if (original) originals.set(copy, original);
  }
  /** @param {any} line */
  const copiesOf = (line) => [...originals].filter(([, original]) => original === line).map(([copy]) => copy.consent);
  return lines.filter((line) => !originals.has(line))
    .map((line) => (isConsentChange(line) ? { ...byDecider(line), copies: copiesOf(line) } : line));
}

/** @param {any} line */
const termsOf = ({ action, grantees, until }) => JSON.stringify([action, grantees, until]);

/**
 * Name who has made the decision that a line copies. `member` stays that of the signer.
 * @param {any} line
 */
function byDecider(line) {
  const { actor, is_patient: isPatient } = line.copied_from ?? {};
  return actor ? { ...line, actor, is_patient: isPatient } : line;
}

/**
 * The ground of a read on the ledger. Empty for an entry that has none.
 * @param {any} line
 * @returns {string}
 */
export function groundOf(line) {
  if (line.outcome !== 'ok') return '';
  if (line.claimed_time) return words('readings.outage', { time: time(line.claimed_time) });
  if (line.emergency || line.case) return words('readings.emergency');
  if (line.ground) return words(`ground.${line.ground}`);
  if (line.study) return words('readings.study');
  if (['exclude', 'end-exclusion'].includes(line.action)) return words('readings.exclusion');
  if (line.consent) return words('readings.consent');
  if (line.action !== 'read') return '';
  return words(isByPatient(line) ? 'readings.self' : 'readings.delegation');
}

/**
 * The same with the consent's id, by which a read, its grant and its revocation are found together.
 * @param {any} line
 */
export function groundWithId(line) {
  const ground = groundOf(line);
  if (!ground || !line.consent) return ground;
  return `${ground} ${[line.consent, ...line.copies ?? []].map((id) => id.slice(0, SHORT_ID_LENGTH)).join(', ')}`;
}

/**
 * Roles, care teams and studies in words. The roles that "everybody who treats me" stands for are one.
 * @param {any} names
 * @param {string[]} groups
 */
function groupWords(names, groups) {
  return [...new Set(groups.map((group) => {
    const [member, role] = group.split('/');
    if (!role) return words(group.startsWith('s-') ? 'entry.study' : 'entry.careTeam', { id: group.slice(0, SHORT_ID_LENGTH) });
    const hospital = names.hospital(member);
    const treating = treatingAt(member);
    if (treating.includes(group) && treating.every((each) => groups.includes(each))) return words('entry.treating', { hospital });
    return words('entry.role', { role: hasWords(`role.${role}`) ? words(`role.${role}`) : role, hospital });
  }))];
}

/** @param {{ name: string, about: string }} person */
const unnamedWords = ({ name, about }) => (about ? `${name} (${about})` : name);

/**
 * A decision, with whom it names.
 * @param {any} names
 * @param {any} line
 */
export function consentChange(names, { action, grantees = [], groups = [], until, member, is_upkeep: isUpkeep, copied_from: original }) {
  const parts = [words(`entry.${action}`)];
  const people = grantees.filter((/** @type {string} */ each) => !groups.includes(each))
    .map((/** @type {string} */ each) => (each.startsWith('did:') ? unnamedWords(names.person(each)) : each));
  if (grantees.length) parts.push(words('entry.grantees', { grantees: listed([...people, ...groupWords(names, groups)]) }));
  if (until) parts.push(words('entry.until', { time: time(until) }));
  if (isUpkeep && original) parts.push(words('entry.copied', { hospital: names.hospital(member), first: names.hospital(original.member) }));
  else if (isUpkeep) parts.push(words('entry.chartRemoved'));
  return parts.join(' · ');
}
