// One step that closes a file, stops the copying into it, and asks for its erasure. `cli/commands/patient/close.py` does the same.
//
// A file is closed by one exclusion of everybody that also holds in emergencies (`isClosing`). The exclusion is signed
// before the erasures are asked for. js/restrictions.js finishes the job if the node's lists were behind.
import { LETTERS, parseDid, rawId } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { commit, proven, provision, required, submit } from '../js/ledger.js';
import { sendRequest } from '../js/messages.js';
import { get, getAll } from '../js/node.js';
import { restrict } from '../js/restrictions.js';
import { words } from '../words/words.js';
import { actorsOf, isStanding } from './names.js';
import { atChart, otherChartLines } from './own_charts.js';
import { doing, h, say, summary, sure } from './view.js';

/** @typedef {import('../js/account.js').ActivatedChart} ActivatedChart */
/** @typedef {{ activated: ActivatedChart[], number: number, missed: string[] }} Closing the records so far, and the sentences of `askToErase` */

// The same as CLOSING in caretrace/protocol/consent.py.
const ACTIONS = ['read', 'correct', 'share'];
// The first protocol version in which a guardian may ask for an erasure.
const GUARDIANS_ERASE_SINCE = 5;
const AT_ONCE = 50;

/** @param {any} rule A consent or an exclusion. */
function isClosing(rule) {
  const { actions, purposes, categories, tags, records, provisions, days, period } = rule.provision;
  const limits = [actorsOf(rule.provision), purposes, categories, tags, records, provisions, Object.values({ ...days }), Object.values({ ...period })];
  return rule.kind === 'exclusion' && isStanding(rule) && rule.emergency && !rule.withheld
    && String(actions) === String(ACTIONS) && !limits.flat().some(Boolean);
}

/**
 * Ask every holder of these records to erase them.
 * @param {any} here
 * @param {string[]} records
 */
export async function eraseRecords({ me, network, opened }, records) {
  for (let at = 0; at < records.length; at += AT_ONCE) {
    const some = records.slice(at, at + AT_ONCE);
    const sent = await submit(me, network, some.map((id) => ['record.request_erasure', { record: rawId(LETTERS.record, id) }]));
    for (const { id, problem } of sent) {
      if (problem) throw problem;
      required(await proven(me, network, id));
    }
    for (const id of some) opened.delete(id);
  }
}

/** @param {any} here */
async function unerased({ me, patient }) {
  const records = await getAll(me, '/v1/records', { patient }, 'records', 'before');
  return records.filter(({ erasure }) => !erasure);
}

/**
 * Ask for the erasure of all records, also of those that a hospital adds meanwhile. Return the hospital of each.
 * @param {any} here
 */
async function eraseAll(here) {
  /** @type {Map<string, string>} */
  const asked = new Map();
  for (;;) {
    const left = (await unerased(here)).filter(({ record }) => !asked.has(record));
    if (!left.length) break;
    await eraseRecords(here, left.map(({ record }) => record));
    for (const { record, present_custodian: hospital } of left) asked.set(record, hospital);
  }
  if (here.patient !== here.me.did) await requireAnswers(here);
  return [...asked.values()];
}

/**
 * A guardian's list lacks the records of a hospital that does not answer.
 * @param {any} here
 */
async function requireAnswers({ me, patient }) {
  const { withheld, incomplete = [] } = await get(me, '/v1/records', { patient, limit: 1 });
  if (withheld && incomplete.some((/** @type {any} */ { cause }) => cause === 'unreachable')) {
    throw new Trouble('custodian.unreachable', 'a hospital has not listed its records');
  }
}

/** @param {any} here */
const rulesOf = ({ me, patient }) => getAll(me, '/v1/consents', { patient }, 'consents', 'before');

/** @param {any} here */
const excludeEverybody = ({ me, network, patient }) => commit(me, network, 'consent.exclude', {
  provision: provision({ effect: 'deny', actions: ACTIONS }), emergency: true, patient: patient === me.did ? null : parseDid(patient), dated: null,
});

/**
 * Erase a closed chart. Then close and erase those that its patient has activated.
 * @param {any} here
 * @param {Closing} progress
 */
async function eraseAccount(here, progress) {
  for (const patient of [here.patient, ...progress.activated.map((chart) => chart.patient)]) {
    const there = atChart(here, patient);
    if (patient !== here.patient && !(await rulesOf(there)).some(isClosing)) await excludeEverybody(there);
    const holders = await eraseAll(there);
    const missed = await askToErase(there, [...new Set(holders)], null, {});
    progress.number += holders.length;
    progress.missed.push(missed);
  }
}

/**
 * Close and erase what the page did not know. If she has opened the file again since, do nothing, and return true.
 * @type {import('../js/restrictions.js').SendRest}
 */
export async function closeListed(here, subject, untilMs) {
  const rules = await rulesOf(here);
  const others = await Promise.all(subject.activated.map((/** @type {ActivatedChart} */ { patient }) => rulesOf(atChart(here, patient))));
  if ([...rules, ...others.flat()].some(({ emergency, ended }) => emergency && Date.parse(ended) > untilMs)) return true;
  if (!rules.some(isClosing)) await excludeEverybody(here);
  await eraseAccount(here, subject);
  return false;
}

/**
 * The ledger erases only what CareTrace has. Ask the hospitals to erase a record or a file from their own systems too.
 * @param {any} here
 * @param {string[]} hospitals
 * @param {string | null} record
 * @param {import('../js/messages.js').Details} details
 * @returns {Promise<string>} a sentence about those that the request has not reached; empty if it has reached all
 */
export async function askToErase({ me, names, patient }, hospitals, record, details) {
  const results = await Promise.allSettled(hospitals.map((hospital) => sendRequest(me, { hospital, patient, kind: 'erasure', record, details })));
  const missed = hospitals.filter((_, i) => results[i].status === 'rejected');
  return missed.length ? words('erase.notReached', { hospitals: names.hospitals(missed) }) : '';
}

/**
 * Whether the signed-in person is the patient, or a guardian who decides about erasures.
 * @param {any} here
 */
async function isPatientOrGuardian({ me, patient }) {
  if (patient === me.did) return true;
  const [{ delegates = [] }, { protocol }] = await Promise.all([get(me, `/v1/people/${patient}`), get(me, '/v1/status')]);
  return protocol.version >= GUARDIANS_ERASE_SINCE && delegates.some((/** @type {any} */ { delegate, scopes, attested_by: by }) =>
    delegate === me.did && by.length > 0 && scopes.includes('read') && scopes.includes('consent'));
}

/**
 * Whether an exclusion names the signed-in guardian. As on the ledger, it counts also if it has not begun, or names a former DID.
 * @param {any} here
 */
async function isExcludedGuardian(here) {
  const { me, patient } = here;
  if (patient === me.did) return false;
  const [rules, { former_dids: former = [] }] = await Promise.all([rulesOf(here), get(me, `/v1/people/${me.did}`)]);
  const exclusions = rules.filter((rule) => rule.kind === 'exclusion' && isStanding(rule));
  return exclusions.some((rule) => [me.did, ...former].some((did) => rule.provision.practitioners.includes(did)));
}

/**
 * Whether the signed-in person may have records of this file erased.
 * @param {any} here
 */
export const mayErase = async (here) => await isPatientOrGuardian(here) && !await isExcludedGuardian(here);

/**
 * Refuse before anything is signed, if the ledger would take the exclusion and refuse the erasures.
 * @param {any} here
 */
async function requireErasable(here) {
  if (!await isExcludedGuardian(here)) return;
  if ((await unerased(here)).length) throw new Trouble('close.excluded', 'an exclusion names this guardian');
}

/**
 * The part of Sharing that closes the file. Only the patient and guardians get it.
 * @param {any} here
 * @param {any[]} consents
 * @param {ActivatedChart[]} activated
 */
export async function closing(here, consents, activated) {
  const { me, patient } = here;
  const isOwn = patient === me.did;
  if (!await isPatientOrGuardian(here)) return null;
  const isClosed = consents.some(isClosing);
  const others = await otherChartLines(here);
  const kept = others.length ? [words('close.notAll'), ...others].join(' ') : '';
  const close = doing(async () => {
    say(words('app.signing'));
    await requireErasable(here);
    const subject = { activated, number: 0, missed: [] };
    async function closeShown() {
      if (!isClosed) await excludeEverybody(here);
      await eraseAccount(here, subject);
    }
    // If an erasure fails, the page must already show the exclusion.
    const isFinished = await restrict(here, { kind: 'close', subject }, closeShown, closeListed).finally(() => here.show());
    const warnings = [...subject.missed, kept, !isFinished && words('unfinished.said')].filter(Boolean);
    say([words('close.done', { number: subject.number }), ...warnings].join(' '), warnings.length > 0);
  });
  const told = isClosed ? ['isClosed'] : ['what', 'danger', 'stays', ...isOwn ? [] : ['guardian']];
  return h('div', { id: 'close-file' }, summary(words('close.title'), h('div', { class: 'stack' },
    told.map((key) => h('p', {}, words(`close.${key}`))),
    activated.length ? h('p', {}, h('strong', {}, words('close.also', { hospitals: here.names.hospitals(activated.map(({ member }) => member)) }))) : null,
    kept ? h('p', { class: 'card alarm', id: 'not-erased' }, kept) : null,
    sure('close', words(isClosed ? 'close.eraseRest' : 'close.button'),
      words(isOwn ? 'close.ask' : 'close.askFor', { who: here.names.patient(patient) }), words('close.sure'), close))));
}
