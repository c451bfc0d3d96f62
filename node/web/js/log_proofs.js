// Checks the entries (lines) of a hospital's access log against its checkpoints (seals) on the ledger.
// The same steps in Python: node/hospital/access_log/entries.py.
import { sha256 } from '../vendor/noble-hashes/sha2.js';
import { fromBase64, hex, join, same, utf8 } from './bytes.js';
import { verified } from './ledger.js';
import { pack } from './msgpack.js';
import { ask, get } from './node.js';
import { above, bucketRoot, BYTES, climb, INT, leafOf, need, read, stateRoot, TEXT } from './receipt.js';

const FIELDS = ['time_ms', 'who', 'name', 'act', 'what', 'purpose', 'outcome', 'source'];
const PROOF_BYTES_MAX = 1 << 17;
const TIME_MS_MAX = 253_402_300_799_000;
const orNull = (form) => (value) => value === null || form(value);
const HASH = (value) => BYTES(value) && value.length === 32;
const UNMASKED = orNull((value) => Array.isArray(value) && value.length === 2 && HASH(value[0]) && TEXT(value[1]));
const LINE = [INT, ...FIELDS.slice(1).map(() => TEXT)];
const LOOK = [TEXT, INT, TEXT, LINE, UNMASKED, UNMASKED, 32, INT, INT, [32], 32, orNull(INT), BYTES, INT, 32, orNull(HASH), BYTES];

function u64(number) {
  const view = new DataView(new ArrayBuffer(8));
  view.setBigUint64(0, BigInt(number));
  return new Uint8Array(view.buffer);
}
const valuesOf = (line) => FIELDS.map((name) => line[name]);
function digestOf([salt, text]) {
  need(HASH(salt), 'a salt has 32 bytes');
  return hex(sha256(join(salt, utf8(text))));
}

/** A sealed line with the fields that `GET /v1/looks` has for it. */
function entryOf(values, seal, name) {
  const [timeMs, actor, , action, what, purpose, outcome, source] = values;
  const time = new Date(Math.min(Number(timeMs), TIME_MS_MAX)).toISOString();
  const entry = { time, line: hex(sha256(pack(values))).slice(0, 12), seal, actor, action, purpose: purpose || null, outcome };
  if (source === 'caretrace') return { ...entry, origin: 'repeat', record: what.split(' ')[0] };
  return { ...entry, origin: 'ehr', actor_name: name ?? null, what, source };
}

async function checkEntry(key, value, proof, root) {
  need(same(await stateRoot(key, value, ...read(proof, [[[32, 32]], [512]], 'a proof')), root), 'a line differs from its seal');
}

/** Check that a member has put a root on the ledger, and return what the receipt says. */
async function checkRoot(network, member, number, hourRoot, newestRoot, receipt) {
  const root = newestRoot ? await above(hourRoot, newestRoot) : hourRoot;
  const done = await verified(receipt, network);
  const event = pack(['log.sealed', member, number, root]);
  need(done.code === 'ok' && done.events.some((each) => same(pack(each), event)), 'the ledger has another root');
  return done;
}
const checkSeal = (network, member, { number, hour_root: hour, newest_root: newest, receipt }) =>
  checkRoot(network, member, number, fromBase64(hour), newest && fromBase64(newest), fromBase64(receipt ?? ''));

/**
 * Check all pages of a patient's part of a member's log. The result has its `lines`. None is missing in the seals from
 * `keptMs` (null: from the first) until `closedMs` (null: that is not proved).
 */
export async function checkLog(pages, member, network) {
  const [{ secret, waiting, closing, kept_from: kept, lost }] = pages;
  const parts = pages.flatMap(({ sealed }) => sealed);
  need(secret, 'the log comes without its secret');
  const key = await crypto.subtle.importKey('raw', fromBase64(secret), { name: 'HMAC', hash: 'SHA-256' }, false, ['sign']);
  const mac = async (...message) => new Uint8Array(await crypto.subtle.sign('HMAC', key, join(...message)));
  const listed = (seal) => (seal !== null && kept && seal < kept.number ? null : seal);
  await Promise.all(parts.map(async ({ seal, lines, previous, proof }, at) => {
    const number = u64(seal.number);
    const leaves = await Promise.all(lines.map(async (line, i) => leafOf(join(await mac(utf8('line'), number, u64(i)), pack(valuesOf(line))))));
    await checkEntry(await mac(number), pack([lines.length, await bucketRoot(leaves), previous]), fromBase64(proof), fromBase64(seal.hour_root));
    await checkSeal(network, member, seal);
    need(listed(previous) === (parts[at + 1]?.seal.number ?? null), 'the lines of a seal are missing');
  }));
  let closedMs = null;
  if (closing) {
    const { seal, newest, proof } = closing;
    await checkEntry(await mac(utf8('newest'), u64(seal.number)), newest === null ? null : pack(newest), fromBase64(proof), fromBase64(seal.newest_root ?? ''));
    need(listed(newest) === (parts.find((part) => part.seal.number <= seal.number)?.seal.number ?? null), 'the newest lines are missing');
    const { timeMs } = await checkSeal(network, member, seal);
    // Attack: a member hides all lines by showing a new secret, under which it has truly sealed nothing.
    closedMs = parts.length ? timeMs : null;
  }
  const names = new Map(pages.flatMap((page) => page.names).map(([salt, text]) => [digestOf([fromBase64(salt), text]), text]));
  const entries = (lines, seal) => lines.map((line) => entryOf(valuesOf(line), seal, names.get(line.who)));
  return {
    lines: [...entries(waiting, null), ...parts.flatMap(({ lines, seal }) => entries(lines, seal.number))],
    closedMs, lost, firstSeal: kept?.number ?? 0, keptMs: kept ? (await checkSeal(network, member, kept)).timeMs : null,
  };
}

/** Fetch and check one log of a patient's list. `query` names the patient, the member and the log. */
export async function fetchLog(me, network, query, path = '/v1/looks/seals') {
  const pages = [await get(me, path, query)];
  for (let seal = pages[0].next; seal !== null; seal = pages.at(-1).next) {
    pages.push(await get(me, path, { ...query, seal }));
    need(pages.at(-1).next === null || pages.at(-1).next < seal, 'the pages of the log do not end');
  }
  return checkLog(pages, query.member, network);
}

export const isLineProof = (data) => same(data.slice(3, 8), pack('look'));

/** Check the proof of one line. The result has the line, the patient's hospital `number`, and its seal's receipt. */
export async function verifyLine(data, network) {
  need(data.length <= PROOF_BYTES_MAX, 'the file is too large');
  const [kind, version, member, line, name, patient, salt, index, count, path, key, previous, proof, seal, ...sealed] = read(data, LOOK, 'the proof');
  need(kind === 'look' && version === 0, "the proof's version is not known here");
  need((!name || digestOf(name) === line[1]) && (!patient || digestOf(patient) === line[2]), 'the line has another name or another patient');
  await checkEntry(key, pack([count, await climb(await leafOf(join(salt, pack(line))), index, count, path), previous]), proof, sealed[0]);
  const receipt = await checkRoot(network, member, seal, ...sealed);
  return { ...entryOf(line, seal, name?.[1]), member, number: patient?.[1] ?? null, receipt };
}

/** Fetch and check the proof of one line of the list. */
export async function fetchLineProof(me, network, whose, { member, line }) {
  const answer = await ask(me, 'GET', `/v1/looks/proof?${new URLSearchParams({ ...whose, member, line })}`);
  const data = new Uint8Array(await answer.arrayBuffer());
  const proven = await verifyLine(data, network);
  need(proven.member === member && proven.line === line, 'the proof is of another line');
  return data;
}
