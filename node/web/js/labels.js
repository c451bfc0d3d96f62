// Rules by label (docs/spec/records.md): the patient's hospital puts the tags for all hospitals into a draft.
// `resolve_label_tags` in caretrace/client/provisions.py does the same for the command line.
import { secretbox } from '../vendor/noble-ciphers/salsa.js';
import { hex, join, parseDid, random, unhex, utf8 } from './bytes.js';
import { byName, inOrder } from './calls.js';
import { Trouble } from './errors.js';
import { sign } from './keys.js';
import { provision } from './ledger.js';
import { pack, unpack } from './msgpack.js';
import { ask, get } from './node.js';
import { seal } from './seals.js';

/** @typedef {{ me: any, network: { chainId: Uint8Array }, patient: string }} Signer */

// The same as SENSITIVITIES in caretrace/protocol/codes.py.
export const LABELS = ['U', 'L', 'M', 'N', 'R', 'V', 'BH', 'COGN', 'DVD', 'EMOTDIS', 'ETH', 'ETHUD', 'GDIS', 'HIV', 'MH', 'MST', 'OPIOIDUD',
  'PREGNANT', 'PSY', 'PSYTHPN', 'SCA', 'SDV', 'SEX', 'SICKLE', 'SPI', 'STD', 'SUD', 'TBOO', 'VIO', 'ADOL', 'NOPAT'];
const PATH = '/v1/label-rules';
const DOMAIN = utf8('CARETRACE/label-question/1');
const QUESTION_BYTES = 16 * 1024;
const TAG_BYTES = 16;
const NONCE_BYTES = 24;
// Marks where a question ends and its padding begins.
const END = 0x80;

/**
 * What stands for a label in a draft. It must never be signed.
 * @param {string} label
 */
export const placeholder = (label) => utf8(label.padEnd(TAG_BYTES, '\0'));

/**
 * The hospital that writes a patient's rules by label.
 * @param {Signer} signer
 * @returns {Promise<{ member: string, encryption_key: string }>}
 */
export const keeperOf = ({ me, patient }) => get(me, PATH, { patient });

/**
 * A draft with tags in place of its placeholders. It misses the labels of the hospitals `notCovered`, and denies all
 * labelled records of those in `allShut`.
 * @param {Signer} signer
 * @param {{ effect: string }} draft
 * @returns {Promise<{ provision: any, notCovered: string[], allShut: string[] }>}
 */
export async function withTags(signer, draft) {
  const { me, network, patient } = signer;
  const [keeper, answerKey] = [await keeperOf(signer), random(32)];
  const asked = [parseDid(patient), inOrder('Provision', draft), draft.effect === 'deny', answerKey];
  const signature = await sign(me, join(DOMAIN, network.chainId, pack(asked)));
  // All questions have one length, which would otherwise reveal the labels.
  const padded = new Uint8Array(QUESTION_BYTES);
  padded.set(join(pack([...asked, [me.signingPublic, signature]]), Uint8Array.of(END)));
  const sealed = await seal(unhex(keeper.encryption_key), padded, join(DOMAIN, network.chainId, parseDid(patient)));
  const { answer } = await (await ask(me, 'POST', `${PATH}?${new URLSearchParams({ patient })}`, { body: pack(sealed) })).json();
  const [written, notCovered, allShut = []] = unpack(opened(answerKey, unhex(answer)));
  return { provision: byName('Provision', written), notCovered, allShut };
}

/**
 * @param {Uint8Array} key
 * @param {Uint8Array} box
 */
function opened(key, box) {
  try {
    return secretbox(key, box.slice(0, NONCE_BYTES)).open(box.slice(NONCE_BYTES));
  } catch {
    throw new Trouble('labels.bad_answer', 'the answer is not from the patient\'s hospital');
  }
}

/**
 * The label of each tag under the patient's key, by its hexadecimal digits. Only the node of the patient's own hospital
 * names the labels of a rule, but every node passes this question on.
 * @param {Signer} signer
 */
export async function labelsByTag(signer) {
  const { provision: { tags } } = await withTags(signer, provision({ tags: LABELS.map(placeholder) }));
  return new Map(LABELS.map((label, place) => [hex(tags[place]), label]));
}
