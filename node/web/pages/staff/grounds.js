// What a read rests on, and what a patient has decided, for the privacy officer's lists.
import { listed, time, words } from '../../words/words.js';

// As the commands shorten ids. They accept this form too.
const SHORT_ID_LENGTH = 12;
const DECISIONS = ['grant', 'revoke', 'exclude', 'end-exclusion', 'delegate', 'end-delegation'];
const COPIED_WITHIN_MS = 600_000;

/** @param {{ action: string }} line */
export const isConsentChange = ({ action }) => DECISIONS.includes(action);

/**
 * Her pages repeat a decision in each chart that she has added. Keep the first chart's entry, with the ids of its `copies`.
 * @param {any[]} lines
 */
export function withoutCopies(lines) {
  const decisions = lines.filter((line) => isConsentChange(line) && line.consent);
  /** @type {Map<any, any>} */
  const originals = new Map();
  for (const copy of decisions.filter(({ actor, patient }) => actor !== patient)) {
    /** @param {any} line */
    const apartMs = (line) => Math.abs(Date.parse(line.time) - Date.parse(copy.time));
    const [original] = decisions
      .filter((line) => line.actor === copy.actor && line.patient === copy.actor && apartMs(line) <= COPIED_WITHIN_MS && consentChange(line) === consentChange(copy))
      .sort((a, b) => apartMs(a) - apartMs(b));
    if (original) originals.set(copy, original);
  }
  /** @param {any} line */
  const copiesOf = (line) => [...originals].filter(([, original]) => original === line).map(([copy]) => copy.consent);
  return lines.filter((line) => !originals.has(line)).map((line) => (isConsentChange(line) ? { ...line, copies: copiesOf(line) } : line));
}

/**
 * The ground of a read on the ledger. Empty for an entry that has none.
 * @param {any} line
 * @returns {string}
 */
export function groundOf(line) {
  if (line.outcome !== 'ok') return '';
  if (line.emergency || line.case) return words('readings.emergency');
  if (line.ground) return words(`ground.${line.ground}`);
  if (line.study) return words('readings.study');
  if (['exclude', 'end-exclusion'].includes(line.action)) return words('readings.exclusion');
  if (line.consent) return words('readings.consent');
  if (line.action !== 'read') return '';
  return words(line.actor === line.patient ? 'readings.self' : 'readings.delegation');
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
 * A decision, with whom it names.
 * @param {{ action: string, grantees?: string[], until?: string }} line
 */
export function consentChange({ action, grantees = [], until }) {
  const parts = [words(`entry.${action}`)];
  if (grantees.length) parts.push(words('entry.grantees', { grantees: listed(grantees) }));
  if (until) parts.push(words('entry.until', { time: time(until) }));
  return parts.join(' · ');
}
