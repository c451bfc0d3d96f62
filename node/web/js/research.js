// A patient's research choices: opens them, and seals new ones to the patient and their hospital (docs/spec/records.md).
// node/hospital/research/encrypted_rules.py does the same for the command line.
//
// A choice is a research rule or a withdrawal from one study. The patient's file has the rule first, and then the
// withdrawals since. Each choice is encrypted with a secret of its own. A new rule carries the secrets of the earlier
// withdrawals, so that they can still be opened.
// A choice has a lock for each study that was open when it was made. The lock of a permitted study has a key, which
// comes from the secret. The other locks are random bytes, so the ledger does not show which studies are permitted.
// A rule and a sealed choice are packed as arrays, in the order of their fields in caretrace/protocol/study.py.
import { xchacha20poly1305 } from '../vendor/noble-ciphers/chacha.js';
import { hex, join, parseDid, random, same, sha256, unhex, utf8 } from './bytes.js';
import { Trouble } from './errors.js';
import { commit, verified } from './ledger.js';
import { pack, unpack } from './msgpack.js';
import { ask, get, getAll } from './node.js';
import { need, verifyState } from './receipt.js';
import { hmac, openSeal, seal } from './seals.js';

/**
 * @typedef {{ did: string, sealingPublic: Uint8Array }} Patient
 * @typedef {{ chainId: Uint8Array }} Network
 * @typedef {{ permission: string, modifiers: string[], categories: string[], studies?: Uint8Array[] }} Answers
 * @typedef {Answers & { diseases: string[], members: string[], researchers: Uint8Array[], studies: Uint8Array[], untilS: number | null }} Rule
 * @typedef {{ id: Uint8Array, researcher: Uint8Array, member: string, version: number, height: number, isNamed: boolean, hasLeft: boolean,
 *   permission: string, diseases: string[], modifiers: string[], categories: string[], endS: number, approvedMs: number }} Study
 * @typedef {[Uint8Array, Uint8Array, Uint8Array[], unknown]} SealedChoice
 * @typedef {{ secret: Uint8Array, content: Uint8Array }} OpenedChoice
 * @typedef {{ studies: Study[], count: number, rule: Rule | null, height: number, setMs: number,
 *   refused: Uint8Array[], withdrawals: OpenedChoice[] }} ResearchFile
 */

// Terms of the Data Use Ontology (DUO), as in caretrace/protocol/study.py.
export const [UNRESTRICTED, GENERAL, MEDICAL, NO_PROFIT] = ['DUO:0000004', 'DUO:0000042', 'DUO:0000006', 'DUO:0000018'];
const [DISEASE, ETHICS_APPROVAL] = ['DUO:0000007', 'DUO:0000021'];
// From the widest to the narrowest. `permits` compares their places.
const PERMISSIONS = [UNRESTRICTED, GENERAL, MEDICAL, DISEASE];
// "Not for profit" and "not commercial". Together they mean `NO_PROFIT`.
const PARTS_OF_NO_PROFIT = ['DUO:0000045', 'DUO:0000046'];
// The first protocol version with sealed choices.
const SEALED_SINCE = 3;
// As in caretrace/protocol/study.py.
const WITHDRAWALS_MAX = 32;
// A choice is padded to a multiple of this, so that its length says little. `END` marks where the padding begins.
const PADDED_BYTES = 1024;
const NONCE_BYTES = 24;
const END = 0x80;

/** @param {Uint8Array} commitment */
const aboutSecret = (commitment) => join(utf8('CARETRACE/research/1choice'), commitment);
/** @type {(secret: Uint8Array, network: Network, me: Patient, content: Uint8Array) => Promise<Uint8Array>} */
const commitmentOf = (secret, network, me, content) =>
  hmac(secret, join(utf8('CARETRACE/choice-commitment/1'), network.chainId, parseDid(me.did), content));
/** @type {(secret: Uint8Array, nonce: Uint8Array) => Promise<any>} */
const cipherOf = async (secret, nonce) => xchacha20poly1305(await hmac(secret, utf8('CARETRACE/choice-content/1')), nonce);
/** @type {(secret: Uint8Array, study: Uint8Array, me: Patient) => Promise<Uint8Array>} */
const lockOf = async (secret, study, me) =>
  sha256(join(utf8('CARETRACE/study-lock/1'), await hmac(secret, join(utf8('CARETRACE/study-key/1'), study, parseDid(me.did)))));

/**
 * Whether a study has committed itself to serve no profit.
 * @param {string[]} modifiers its DUO codes
 */
export const isNonProfit = (modifiers) => modifiers.includes(NO_PROFIT) || PARTS_OF_NO_PROFIT.every((part) => modifiers.includes(part));

/**
 * Whether a rule permits a study, as `permits` in caretrace/protocol/study.py decides it.
 * @param {Rule} rule
 * @param {Study} study
 */
export function permits(rule, study) {
  /** @type {(wanted: string[], allowed: string[]) => boolean} */
  const within = (wanted, allowed) => wanted.every((each) => allowed.includes(each));
  /** @type {(id: Uint8Array, named: Uint8Array[]) => boolean} */
  const among = (id, named) => !named.length || named.some((each) => same(each, id));
  /** @param {string} demanded */
  const isMet = (demanded) => [ETHICS_APPROVAL, ...study.modifiers].includes(demanded) || study.modifiers.includes(NO_PROFIT)
    || (demanded === NO_PROFIT && isNonProfit(study.modifiers));
  return PERMISSIONS.indexOf(rule.permission) <= PERMISSIONS.indexOf(study.permission)
    && (rule.permission !== DISEASE || within(study.diseases, rule.diseases)) && rule.modifiers.every(isMet)
    && (!rule.categories.length || within(study.categories, rule.categories))
    && (!rule.members.length || rule.members.includes(study.member)) && among(study.researcher, rule.researchers)
    && among(study.id, rule.studies) && (rule.untilS === null || study.endS <= rule.untilS);
}

/**
 * The open and paused studies that an opened rule permits, apart from those that the patient has left.
 * @param {ResearchFile} file
 */
export const joinedIn = ({ rule, height, setMs, refused, studies, withdrawals }) => studies.filter((study) => rule && !study.hasLeft && permits(rule, study)
  && !refused.some((id) => same(id, study.id))
  // An amended study has the height 0. A rule that names it must be newer than its approval.
  && !(study.height === 0 && rule.studies.length && setMs <= study.approvedMs)
  && (study.version === 1 || height > study.height) && !withdrawals.some(({ content }) => same(content, study.id)));

/**
 * Fetch the open and paused studies and the patient's sealed choices, and open those that this key can.
 * @param {Patient} me
 * @param {Network} network
 * @param {string} study One more study, which need not be open.
 * @returns {Promise<ResearchFile>} `count` is the number of sealed choices. `rule` is null if it has ended, or does not open.
 */
export async function fetchFile(me, network, study = '') {
  const answer = await ask(me, 'GET', `/v1/research/${me.did}/file${study && `?study=${study}`}`);
  const [, , , sealed, filed] = unpack(new Uint8Array(await answer.arrayBuffer()));
  const studies = filed.map((/** @type {any[]} */ [id, researcher, member, version, terms, height, approvedMs, , , isNamed, leftMs]) => {
    const [permission, diseases, modifiers, categories, , endS] = terms;
    return { id, researcher, member, version, height, isNamed, hasLeft: leftMs !== null, permission, diseases, modifiers, categories, endS, approvedMs };
  });
  const [choices = [], [setMs = 0] = [], height = 0, endedMs = null] = sealed ?? [];
  const [first, ...others] = await openChoices(me, network, choices);
  const rule = first && endedMs === null ? ruleIn(first.content).rule : null;
  // No amendment opens the lock of a study that the rule did not permit when it was set.
  const refused = [];
  if (first) {
    for (const [id, lock] of choices[0][3]) if (!same(lock, await lockOf(first.secret, id, me))) refused.push(id);
  }
  return { studies, refused, count: choices.length, rule, height, setMs, withdrawals: others.filter((each) => each !== null) };
}

/**
 * @param {Uint8Array} content
 * @returns {{ rule: Rule, carried: Uint8Array[] }} The rule, and the secrets of the withdrawals before it.
 */
function ruleIn(content) {
  const found = unpack(content);
  const [fields, carried] = found.length === 2 ? found : [found, []];
  const [permission, diseases, modifiers, categories, members, researchers, studies, untilS] = fields;
  return { rule: { permission, diseases, modifiers, categories, members, researchers, studies, untilS }, carried };
}

/**
 * Open a rule and the withdrawals after it. A new key gets their secrets from the patient's hospital, if that answers.
 * @param {Patient} me
 * @param {Network} network
 * @param {SealedChoice[]} choices
 */
async function openChoices(me, network, choices) {
  /** @param {Uint8Array[]} given */
  async function openAll(given) {
    const first = await openChoice(me, network, choices[0], given, []);
    const carried = first ? ruleIn(first.content).carried : [];
    return [first, ...await Promise.all(choices.slice(1).map((choice) => openChoice(me, network, choice, given, carried)))];
  }
  const opened = choices.length ? await openAll([]) : [];
  if (opened.every(Boolean)) return opened;
  try {
    const { secrets } = await get(me, `/v1/research/${me.did}/secrets/${me.did}`);
    return await openAll(secrets.map((/** @type {{ sealed: string }} */ { sealed }) => unhex(sealed)));
  } catch (error) {
    if (error instanceof Trouble && error.code === 'research.unreachable') return opened;
    throw error;
  }
}

/**
 * @param {Patient} me
 * @param {Network} network
 * @param {SealedChoice} choice
 * @param {Uint8Array[]} given Further sealed secrets.
 * @param {Uint8Array[]} carried Secrets from the rule.
 * @returns {Promise<OpenedChoice | null>}
 */
async function openChoice(me, network, [commitment, sealed, secrets], given, carried) {
  // Most of these are sealed to other readers, or belong to other choices.
  const own = await Promise.all([...secrets, ...given].map((each) => openSeal(me, each, aboutSecret(commitment)).catch(() => null)));
  for (const secret of [...own, ...carried].filter((each) => each !== null)) {
    const padded = await cipherOf(secret, sealed.slice(0, NONCE_BYTES)).then((cipher) => cipher.decrypt(sealed.slice(NONCE_BYTES))).catch(() => null);
    const content = padded?.slice(0, padded.lastIndexOf(END));
    if (content && same(await commitmentOf(secret, network, me, content), commitment)) return { secret, content };
  }
  return null;
}

/**
 * The key of the patient's hospital and the ids of the open studies, by proofs.
 * Attack: a node supplies a key of its own to read the choice, or hides a study so that no lock stops its ticket.
 * @param {Patient} me
 * @param {Network} network
 * @returns {Promise<{ hospitalKey: Uint8Array, open: Uint8Array[] }>}
 */
async function prove(me, network) {
  /** @param {Uint8Array} key */
  async function entry(key) {
    const said = await get(me, `/v1/state/${hex(key)}`, { proof: true });
    const parts = [said.proof, said.result, said.header, said.certificate].map((each) => unpack(unhex(each)));
    const receipt = pack(['state', 0, key, said.value && unhex(said.value), ...parts]);
    const { value } = /** @type {any} */ (await verified(receipt, network, /** @type {any} */ (verifyState)));
    return value && unpack(value);
  }
  let [, member] = await entry(join(utf8('person/'), parseDid(me.did)));
  for (let next = [member]; next; next = await entry(utf8(`successor/${member}`))) [member] = next;
  const [hospital, open] = await Promise.all([entry(utf8(`member/${member}`)), entry(utf8('open-studies/'))]);
  need(hospital, 'the hospital is no member');
  return { hospitalKey: hospital[4], open: (open ?? []).map((/** @type {Uint8Array[]} */ [id]) => id) };
}

/**
 * Seal a choice, with a lock for each open study. Only the locks of permitted studies have a key.
 * @param {Patient} me
 * @param {Network} network
 * @param {{ hospitalKey: Uint8Array, open: Uint8Array[] }} proven
 * @param {Uint8Array} content
 * @param {(id: Uint8Array) => boolean} isPermitted
 */
async function sealChoice(me, network, { hospitalKey, open }, content, isPermitted) {
  const [secret, nonce] = [random(32), random(NONCE_BYTES)];
  const commitment = await commitmentOf(secret, network, me, content);
  const padded = new Uint8Array((Math.floor(content.length / PADDED_BYTES) + 1) * PADDED_BYTES);
  padded.set(join(content, Uint8Array.of(END)));
  const sealed = join(nonce, (await cipherOf(secret, nonce)).encrypt(padded));
  const secrets = await Promise.all([me.sealingPublic, hospitalKey].map((reader) => seal(reader, secret, aboutSecret(commitment))));
  const locks = await Promise.all([...open].sort((a, b) => (hex(a) < hex(b) ? -1 : 1)).map(async (id) =>
    [id, isPermitted(id) ? await lockOf(secret, id, me) : random(32)]));
  return [commitment, sealed, secrets, locks];
}

/** @param {Patient} me */
const isSealing = async (me) => (await get(me, '/v1/status')).protocol.version >= SEALED_SINCE;

/**
 * Replace the patient's rule. Without answers, end it.
 * @param {Patient} me
 * @param {Network} network
 * @param {Answers | null} answers
 */
export async function setRule(me, network, answers) {
  const fields = answers && [answers.permission, [], answers.modifiers, answers.categories, [], [], answers.studies ?? [], null];
  if (!fields || !await isSealing(me)) return commit(me, network, 'consent.set_research_rule', { rule: fields });
  // The file is newer than the proof, so it lacks only studies that are closed now.
  const proven = await prove(me, network);
  const file = await fetchFile(me, network);
  const joined = joinedIn({ ...file, rule: ruleIn(pack(fields)).rule, height: Infinity, setMs: Infinity, refused: [] });
  const content = pack(file.withdrawals.length ? [fields, file.withdrawals.map(({ secret }) => secret)] : fields);
  const choice = await sealChoice(me, network, proven, content, (id) => joined.some((study) => same(study.id, id)));
  return commit(me, network, 'consent.set_research_rule/2', { choice });
}

/**
 * The newest results that a study has returned to the patient, or null. The node learns which study this is.
 * @param {Patient} me
 * @param {string} name The study's id as people write it.
 * @param {Uint8Array} study
 * @returns {Promise<{ place: string | null, time: string } | null>} `place` is null if it was encrypted to an earlier key.
 */
export async function fetchResults(me, name, study) {
  /** @param {{ pointer: string, sha256: string, time: string }} results */
  async function decrypt({ pointer, sha256: digest, time }) {
    const about = join(utf8('CARETRACE/results/1'), study, parseDid(me.did), unhex(digest));
    const place = await openSeal(me, unhex(pointer), about).catch(() => null);
    return { place: place && new TextDecoder().decode(place), time };
  }
  const participation = await get(me, `/v1/studies/${name}/participants/${me.did}`).catch((error) => {
    if (error instanceof Trouble && error.code === 'study.not_participant') return null;
    throw error;
  });
  if (participation?.results) return decrypt(participation.results);
  // Until the ledger names a participant, their results are among those for all others, the newest first.
  for (const results of await getAll(me, `/v1/studies/${name}/results`, {}, 'results', 'before')) {
    const found = await decrypt(results);
    if (found.place !== null) return found;
  }
  return null;
}

/**
 * Leave a study. The ledger does not show which one, unless it already links the study with the patient.
 * @param {Patient} me
 * @param {Network} network
 * @param {string} name The study's id as people write it.
 * @param {Uint8Array} study
 */
export async function withdraw(me, network, name, study) {
  const open = await fetchFile(me, network);
  // The node learns of this study only if it is not among the open ones.
  const file = open.studies.some(({ id }) => same(id, study)) ? open : await fetchFile(me, network, name);
  const isNamed = file.studies.some((each) => same(each.id, study) && each.isNamed);
  if (isNamed || !file.count || file.count > WITHDRAWALS_MAX) return commit(me, network, 'study.withdraw', { study });
  const left = [study, ...file.withdrawals.map(({ content }) => content)];
  const choice = await sealChoice(me, network, await prove(me, network), study, (id) => !left.some((each) => same(each, id)));
  return commit(me, network, 'study.withdraw/2', { choice });
}
