// A patient who comes to the hospital's desk with keys of their own device: to register, in the place of lost ones,
// to claim a file that has no key, or to change hospital.
// They sign first and show the rest as a code; the desk checks who they are and signs second. The desk's page writes the
// call anew from the code, so that whatever a code says, the hospital signs one of these calls and no other.
import { digitsOf, encodeDid, fromDigits, join, parseDid, random, same } from './bytes.js';
import { Trouble } from './errors.js';
import { bodyOf, signedBody, toSign } from './ledger.js';
import { ledgerNowS, nowS } from './node.js';
import { isSigned } from './receipt.js';

const LIFETIME_S = 20 * 3600; // The ledger takes calls up to a day ahead.
const [REGISTRATION, RECOVERY, MOVE, MOVE_BY_DELEGATE] = [1, 2, 3, 4];
// The kind, until when, a nonce, the two public keys, the signature; of a recovery also whose keys were lost.
// A move has the patient's DID in place of the second key.
const CODE_BYTES = { [REGISTRATION]: 149, [RECOVERY]: 181, [MOVE]: 149, [MOVE_BY_DELEGATE]: 149 };

function bodyOfCode(network, { member, serviceKey }, { kind, nonce, untilS, signing, second, lost }) {
  const [method, args] = {
    [REGISTRATION]: ['identity.register_patient', { sealing_key: second }],
    [RECOVERY]: ['identity.finish_recovery', { patient: lost, sealing_key: second }],
    [MOVE]: ['identity.choose_member', { patient: null }],
    [MOVE_BY_DELEGATE]: ['identity.choose_member', { patient: second }],
  }[kind];
  return bodyOf(network, { nonce, untilS, payer: member, signers: [signing, serviceKey], method, args });
}

/** What somebody who has lost their key shows to those whom they chose: who they are, and their new key. */
export const codeForHelpers = (me) => `${me.did} ${encodeDid(me.signingPublic)}`;
/** The patient and the new key that such a code names. Other programs show the new key alone: `before` says whose. */
export function readHelpersCode(typed, before = '') {
  const dids = [before, typed].join(' ').match(/did:\S+/g) ?? [];
  if (dids.length !== 2) throw new Trouble(dids.length === 1 ? 'recovery.whose' : 'recovery.code', 'not two DIDs');
  return dids.map((did) => parseDid(did));
}

/** What a newcomer shows at the desk of a hospital, as digits, and until when it holds. */
export function codeForDesk(me, network, hospital) {
  const isNew = same(me.inception, me.signingPublic);
  return signedCode(me, network, hospital, isNew ? REGISTRATION : RECOVERY, me.sealingPublic, isNew ? null : me.inception);
}
/** The same for a patient who chooses this hospital, or for whom a delegate does. */
export const codeForMove = (me, network, hospital, patient) =>
  signedCode(me, network, hospital, same(patient, me.inception) ? MOVE : MOVE_BY_DELEGATE, patient, null);

async function signedCode(me, network, hospital, kind, second, lost) {
  const said = { kind, nonce: random(16), untilS: ledgerNowS() + LIFETIME_S, signing: me.signingPublic, second, lost };
  const signature = await signedBody(me, bodyOfCode(network, hospital, said));
  const first = new DataView(new ArrayBuffer(5));
  first.setUint8(0, kind);
  first.setUint32(1, said.untilS);
  const parts = [said.nonce, said.signing, second, signature, ...(lost ? [lost] : [])];
  return { code: digitsOf(join(new Uint8Array(first.buffer), ...parts)), untilS: said.untilS };
}

/** The call that a code stands for, as this hospital would sign it, and whose it is. `did` may be a later key of theirs. */
export async function readCode(typed, network, hospital) {
  const code = fromDigits(typed);
  const [kind] = code;
  if (code.length !== CODE_BYTES[kind]) throw new Trouble('code.malformed', 'no code for the desk');
  const untilS = new DataView(code.buffer).getUint32(1);
  const [nonce, signing, second, signature, lost] = [[5, 21], [21, 53], [53, 85], [85, 149], [149]]
    .map((part) => code.slice(...part));
  if (untilS < nowS()) throw new Trouble('code.expired', 'the code is too old');
  const body = bodyOfCode(network, hospital, { kind, nonce, untilS, signing, second, lost });
  if (!(await isSigned(signing, await toSign(body), signature))) {
    throw new Trouble('code.other_hospital', 'signed for another hospital, or not as it was shown');
  }
  // Attack: somebody who moves writes another patient's DID into the code, and the desk stores their name for it.
  const whose = { [RECOVERY]: lost, [MOVE_BY_DELEGATE]: second }[kind] ?? signing;
  const [isNew, isMove] = [kind === REGISTRATION, kind >= MOVE];
  return { did: encodeDid(whose), key: encodeDid(signing), isNew, isMove, isByDelegate: kind === MOVE_BY_DELEGATE, body, signatures: [signature] };
}
