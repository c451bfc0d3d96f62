// A code from a patient's phone: what it asks of the desk, what the clerk checks, and the hospital's signature.
//
// desk_rules.js explains each `Task`.
import { encodeDid, parseDid, random, unhex } from '../../js/bytes.js';
import { bodyOf } from '../../js/ledger.js';
import { readCode, readHelpersCode } from '../../js/newcomer.js';
import { get, ledgerNowS, post } from '../../js/node.js';
import { signLast } from '../../js/office.js';
import { words, wordsWith } from '../../words/words.js';
import { endOfCode } from '../codes.js';
import { nameAndBirth } from '../names.js';
import { html, omitted } from '../template.js';
import { doing, h, say } from '../view.js';
import { fileOf, FILES, nameOf, samePerson } from './desk_people.js';
import { taskFor } from './desk_rules.js';
import { checkFields, needsSecond, noteCheck } from './unclaimed.js';

/**
 * @typedef {import('./desk_people.js').Visitor} Visitor
 * @typedef {import('./desk_rules.js').Task} Task
 * @typedef {{ did: string, task: Task, key: string, isByDelegate?: boolean, body?: Uint8Array, signatures?: Uint8Array[] }} Code
 */

const RECOVERY_LIFETIME_S = 3600;

/**
 * What a code asks for. It is a call that the patient has signed, the code of an account, or that with a new key.
 * @param {any} here
 * @param {Visitor} visitor
 * @param {string} scanned
 * @returns {Promise<Code>}
 */
export async function readScan(here, { person, file }, scanned) {
  const text = scanned.trim();
  const read = !text.startsWith('did:') ? callIn : /\sdid:/.test(text) ? recoveryIn : accountIn;
  const code = await read(here, text);
  return { ...code, task: taskFor(person, file, code) };
}

/**
 * @param {any} here
 * @param {string} scanned
 * @returns {Promise<Code>}
 */
async function accountIn(here, scanned) {
  const { patient: did } = await fileOf(here, encodeDid(parseDid(scanned)));
  return { did, key: did, task: 'link' };
}

/**
 * @param {any} here
 * @param {string} scanned
 * @returns {Promise<Code>}
 */
async function recoveryIn(here, scanned) {
  const { me, network } = here;
  const [patient, newKey] = readHelpersCode(scanned);
  const isSecond = (await fileOf(here, encodeDid(patient))).keys_to_confirm?.includes(encodeDid(newKey));
  const { member, service_key: key } = await get(me, '/v1/status');
  const body = bodyOf(network, {
    nonce: random(16), untilS: ledgerNowS() + RECOVERY_LIFETIME_S, payer: member, signers: [unhex(key)],
    method: isSecond ? 'identity.confirm_recovery' : 'identity.start_recovery', args: { patient, signing_key: newKey },
  });
  return { did: encodeDid(patient), key: encodeDid(newKey), task: isSecond ? 'confirmRecovery' : 'startRecovery', body };
}

/**
 * @param {any} here
 * @param {string} scanned
 * @returns {Promise<Code>}
 */
async function callIn(here, scanned) {
  const { member, service_key: key } = await get(here.me, '/v1/status');
  const call = await readCode(scanned, here.network, { member, serviceKey: unhex(key) });
  if (call.isNew) return { ...call, task: 'register' };
  // The code may have a later key of the patient.
  if (call.isMove) return { ...call, did: (await get(here.me, `/v1/people/${call.did}`)).did, task: 'move' };
  // A claim is signed like a recovery, but has only the clerk's check behind it.
  return { ...call, task: (await fileOf(here, call.did)).unclaimed ? 'claim' : 'recover' };
}

/**
 * What the clerk checks, and the one button that signs the call and links the account to the person's number.
 * @param {any} here
 * @param {Visitor} visitor
 * @param {Code} code
 * @param {(person: import('./desk_rules.js').Person) => Promise<void>} done
 */
export function checkCard(here, { person, file }, code, done) {
  const { me, network } = here;
  const [isClaim, same] = [code.task === 'claim', samePerson(here)];
  const isRecovery = code.task === 'startRecovery' || code.task === 'confirmRecovery';
  const isStranger = isRecovery && !person.patient;
  const link = () => same.store({ number: person.number, patient: code.did });
  const unlinked = h('p', { class: 'card alarm', id: 'unlinked', hidden: true }, words('desk.unlinked'));
  // A second press, after the link has failed, must not sign the call again. A 'link' has no call.
  let isSigned = !code.body;
  const confirm = doing(async (/** @type {HTMLFormElement} */ form) => {
    if (!isSigned) {
      // The node confirms a new key only for an account whose name it has.
      if (isStranger) await link();
      if (isClaim || isRecovery) await noteCheck(here, code.did, code.key, form);
      say(words('app.signing'));
      await signLast(me, network, code.body, code.signatures ?? []);
      isSigned = true;
    }
    if ((!person.patient && !isStranger) || code.task === 'link') {
      await link().catch((error) => {
        unlinked.hidden = !code.body;
        throw error;
      });
    }
    // The clerk has compared the identity card, which other hospitals ask for before they give this account a chart.
    if (['register', 'move'].includes(code.task) && !code.isByDelegate && person.name) {
      await post(me, `${FILES}/checks`, { patient: code.did, key: code.did, evidence: 'photo-id', by: me.isByLogin ? '' : 'operator' });
    }
    await done({ ...person, patient: person.patient ?? code.did });
  });
  if (isClaim && file?.second_member_needed) return needsSecond();
  const who = h('strong', {}, nameAndBirth({ ...person, name: nameOf(person) }));
  return html`<form class="stack" id="check" @submit=${confirm}>
    <p>${words(code.isByDelegate ? 'desk.moveByDelegate' : `desk.task.${code.task}`)}</p>
    <ol class="steps tight">
      <li>${wordsWith(code.isByDelegate ? 'desk.identityOfOther' : 'desk.identity', { who })}</li>
      <li>${wordsWith('desk.compare', { end: endOfCode(code.did) })}</li>
    </ol>
    ${isClaim && file?.objected ? html`<p class="card">${words('unclaimed.stillObjected')}</p>` : omitted}
    ${isRecovery ? checkFields(here, ['photo-id'], isStranger ? 'deskRecovery.stranger' : 'deskRecovery.guard') : omitted}
    ${isClaim ? checkFields(here, ['photo-id']) : omitted} ${unlinked} ${same.box}
    <div class="row"><button class="main" id="confirm">${words(isClaim ? 'unclaimed.give' : 'desk.confirm')}</button></div>
  </form>`;
}
