// A patient's consents to studies: giving one, and ending them when the patient leaves. cli/commands/study/leaving.py does the same.
import { LETTERS, parseDid, rawId } from '../js/bytes.js';
import { grant, provision, revoke } from '../js/ledger.js';
import { get, getAll } from '../js/node.js';
import { setRule } from '../js/research.js';
import { restrict } from '../js/restrictions.js';
import { isStanding } from './names.js';
import { exclude } from './sharing/actions.js';

const PARTICIPATION_SINCE = 7;
// The participation clause is an inner provision whose period is a marker: it starts at this second of 1970, and lasts
// as many seconds as the study's version. As `_CLAUSE_START_S` in caretrace/protocol/study.py.
const CLAUSE_START_S = 7;
// The reasons in `dormant_for` that no end of a pause undoes: she has left the study, or it has changed.
const FINAL_REASONS = ['withdrawn', 'new-version'];

/**
 * Whether the network lets a consent make a patient a participant.
 * @param {any} me
 */
export const consentsEnrol = async (me) => (await get(me, '/v1/status')).protocol.version >= PARTICIPATION_SINCE;

/**
 * The studies that can use a consent, now or after a pause.
 * @param {any} consent
 * @returns {string[]}
 */
export function studiesOf(consent) {
  /** @type {{ recipient: string, reason: string }[]} */
  const dormant = consent.dormant_for ?? [];
  const lost = dormant.filter(({ reason }) => FINAL_REASONS.includes(reason)).map(({ recipient }) => recipient);
  return consent.provision.studies.filter((/** @type {string} */ study) => !lost.includes(study));
}

/**
 * The studies that have changed since a consent, and need a new one.
 * @param {any} consent
 * @returns {string[]}
 */
export function changedStudiesOf(consent) {
  /** @type {{ recipient: string, reason: string }[]} */
  const dormant = consent.dormant_for ?? [];
  return dormant.filter(({ reason }) => reason === 'new-version').map(({ recipient }) => recipient);
}

/**
 * Give a study a consent. One that enrols has the participation clause, and no end, so that it covers an extension.
 * @param {any} here
 * @param {{ study: string, version: number, categories: string[], end: string }} about
 * @param {boolean} enrols
 */
export function consentTo({ me, network, patient }, { study, version, categories, end }, enrols) {
  const studies = [rawId(LETTERS.study, study)];
  const clause = { ...provision({}), studies, actions: [], period: { start: CLAUSE_START_S, end: CLAUSE_START_S + version } };
  const limits = enrols ? { provisions: [clause] } : { until: Math.floor(Date.parse(end) / 1000) };
  return grant(me, network, { patient: patient === me.did ? null : parseDid(patient), studies, purposes: ['HRESCH'], categories, ...limits });
}

/**
 * Leave one study, or all. Return whether the node has confirmed that it knows all consents.
 * @param {any} here
 * @param {any[]} shown the consents in force, as the page has them
 * @param {() => unknown} withdraw sends the withdrawal, or the end of the rule
 * @param {string} [only]
 */
export function leaveStudies(here, shown, withdraw, only) {
  const subject = { only, shown: shown.map(({ consent }) => consent) };
  return restrict(here, { kind: 'study', of: only, subject }, () => Promise.all([withdraw(), endStudyConsents(here, shown, only)]), leaveListed);
}

/**
 * End the consents, and the rule, that the page did not know. Return whether a later one stays.
 * @type {import('../js/restrictions.js').SendRest}
 */
export async function leaveListed(here, { only, shown }, untilMs) {
  const { me, network, patient } = here;
  const isEarlier = (/** @type {{ time: string }} */ { time }) => !(Date.parse(time) > untilMs);
  const [rules, { rule }] = await Promise.all([
    getAll(me, '/v1/consents', { patient }, 'consents', 'before'),
    only ? { rule: null } : get(me, `/v1/research/${patient}`),
  ]);
  const added = rules.filter((each) => each.kind === 'consent' && isStanding(each) && !shown.includes(each.consent)
    && each.provision.studies.some((/** @type {string} */ study) => !only || study === only));
  const hasRule = rule?.status === 'set';
  await Promise.all([hasRule && isEarlier(rule) && setRule(me, network, null), endStudyConsents(here, added.filter(isEarlier), only)]);
  return !added.every(isEarlier) || (hasRule && !isEarlier(rule));
}

/**
 * End the consents to one study, or to all. One that also names others stays for them, and an exclusion keeps the study out.
 * @param {any} here
 * @param {any[]} consents
 * @param {string} [only]
 */
function endStudyConsents(here, consents, only) {
  const isLeft = (/** @type {string} */ study) => !only || study === only;
  const isOnlyForThem = (/** @type {any} */ { provision: { studies, practitioners, members, roles, care_teams: teams } }) =>
    studies.length > 0 && studies.every(isLeft) && ![practitioners, members, roles, teams].flat().length;
  const shared = new Set(consents.filter((each) => !isOnlyForThem(each)).flatMap(studiesOf).filter(isLeft));
  return Promise.all([
    ...consents.filter(isOnlyForThem).map(({ consent }) => revoke(here.me, here.network, rawId(LETTERS.consent, consent))),
    ...[...shared].map((study) => exclude(here, { studies: [rawId(LETTERS.study, study)], purposes: ['HRESCH'] })),
  ]);
}
