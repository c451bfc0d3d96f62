// Sorts a patient's consents by recipient, and compares them. Nothing here draws or asks the node.
import { isCopyable, isSameProvision } from '../../js/account.js';
import { LETTERS } from '../../js/bytes.js';
import { words } from '../../words/words.js';
import { actorsOf } from '../names.js';
import { treatingAt } from '../provisions.js';

/**
 * A recipient is the DID of a person, the name of a hospital, the id of a care team or a study, or `EVERYBODY`.
 * @typedef {import('../../js/account.js').Rule} Rule
 */

export const EVERYBODY = '*';
// The length of the id of a care team or a study. A hospital's name has at most 32 characters.
const ID_LENGTH = 54;

/** @param {string} recipient */
export function kindOf(recipient) {
  if (recipient === EVERYBODY) return 'everybody';
  if (recipient.startsWith('did:')) return 'person';
  if (recipient.length !== ID_LENGTH) return 'hospital';
  return recipient.startsWith(`${LETTERS.team}-`) ? 'team' : 'study';
}

/**
 * @param {any} here
 * @param {string} recipient
 * @returns {string}
 */
export function nameOf({ names }, recipient) {
  switch (kindOf(recipient)) {
    case 'team': return names.team(recipient);
    case 'study': return names.study(recipient)?.title ?? words('who.study');
    case 'everybody': return words('who.anybody');
    default: return names.person(recipient).name;
  }
}

/**
 * Those to whom a provision permits something. A role counts as its hospital.
 * @param {any} provision
 * @returns {string[]}
 */
export function recipientsOf(provision, inherited = [EVERYBODY]) {
  // A role is written as "hospital/role".
  const named = actorsOf(provision).map((actor) => actor.split('/')[0]);
  let recipients = named.length ? named : inherited;
  // A denial permits only by its inner provisions. One of those that names nobody is about the people named above it.
  if (provision.effect === 'deny') {
    recipients = provision.provisions.flatMap((/** @type {any} */ inner) => recipientsOf(inner, recipients));
  }
  return [...new Set(recipients)];
}

/** @type {(some: string[], all: string[]) => boolean} */
const isSubset = (some, all) => some.every((item) => all.includes(item));

/** @param {Rule} consent */
const endMs = ({ provision: { period } }) => (period.end ? Date.parse(period.end) : Number.MAX_SAFE_INTEGER);

/**
 * Whether something beside its provision limits a consent.
 * `uses` and `records_max` limit the reads. Of a `withheld` consent, a delegate sees only a part. A 'pending' one has
 * not begun.
 * @param {Rule} consent
 */
const hasOuterLimits = (consent) => Boolean(consent.uses || consent.records_max || consent.withheld || consent.status === 'pending');

/**
 * Whether one consent permits all that another does. In doubt, it does not.
 * `paused_for` are people who have changed hospital, and cannot use it now. `delegate_excluded`: the exclusions of the
 * delegate who granted it limit it.
 * @param {Rule} wide
 * @param {Rule} narrow
 */
function covers(wide, narrow) {
  if (hasOuterLimits(wide) || wide.paused_for?.length || wide.delegate_excluded || wide.provision.effect === 'deny') return false;
  const { categories, period, provisions: exceptions } = narrow.provision;
  const hasAllKinds = !wide.provision.categories.length || (categories.length > 0 && isSubset(categories, wide.provision.categories));
  // Give the wide one the other's kinds and period, and its exceptions if it has none. Then the two must be equal.
  const narrowed = { ...wide.provision, categories, period };
  if (!narrowed.provisions.length) narrowed.provisions = exceptions;
  return hasAllKinds && endMs(wide) >= endMs(narrow) && isSubset(narrow.charts, wide.charts) && isSameProvision(narrowed, narrow.provision);
}

/**
 * The consents that add something to the others. The one that lasts longest is first.
 * @param {Rule[]} consents
 */
export function withoutCovered(consents) {
  /** @type {Rule[]} */
  let widest = [];
  for (const consent of consents) {
    if (widest.some((other) => covers(other, consent))) continue;
    widest = [...widest.filter((other) => !covers(consent, other)), consent];
  }
  return widest.sort((a, b) => endMs(b) - endMs(a));
}

/**
 * Whether the form can replace a consent without dropping a condition or another recipient.
 * @param {Rule} consent
 * @param {string} chart the one for which the form signs
 */
export function isChangeable(consent, chart) {
  const { effect, purposes, actions, tags, records, days, provisions: exceptions } = consent.provision;
  const isForTreatment = effect === 'permit' && String(purposes) === 'TREAT' && String(actions) === 'read';
  // `tags` stand for sensitive topics, and `days` limit the dates of the records.
  const picksRecords = tags.length || records.length || days.start || days.end;
  const fitsChart = consent.charts.includes(chart) || isCopyable(consent.provision);
  return isForTreatment && !picksRecords && !hasOuterLimits(consent) && fitsChart
    && namesOneChoice(consent.provision) && exceptions.every(isPlainException);
}

/**
 * Whether a provision names just one person, one care team, or the clinical staff of one hospital.
 * @param {any} provision
 */
function namesOneChoice(provision) {
  const [recipient, ...others] = recipientsOf(provision);
  if (others.length) return false;
  if (kindOf(recipient) === 'hospital') return String(actorsOf(provision).sort()) === String(treatingAt(recipient).sort());
  return ['person', 'team'].includes(kindOf(recipient));
}

/** @param {any} exception */
const isPlainException = ({ effect, period, provisions }) => effect === 'deny' && !period.start && !period.end && !provisions.length;

/**
 * The exceptions of some consents, each once.
 * @param {Rule[]} consents
 * @returns {any[]}
 */
export function exceptionsOf(consents) {
  const denials = consents.flatMap(({ provision }) => provision.provisions).filter(({ effect }) => effect === 'deny');
  return denials.filter((denial, place) => denials.findIndex((other) => isSameProvision(denial, other)) === place);
}
