// The names that a patient gives to her carers. They outlast a sign-out, and reach her other devices.
//
// The list is encrypted to her key. Each of her browsers has a copy, under a random id, so that its next user learns
// neither the names nor whose they are. Her own hospital has one too, which it cannot open.
// Copies are merged by person, and the newest name wins. A removed name stays as an empty one, or another copy would bring it back.
import { base64, hex, random, text, unbase64url, unhex, utf8 } from './bytes.js';
import { ask, nowS } from './node.js';

const PREFIX = 'caretrace.names.';
const PURPOSE = utf8('CARETRACE/given-names/1');
// The list is filled up, so that its length does not tell the length of a name.
const BLOCK_BYTES = 1024;

/**
 * @typedef {[did: string, name: string, givenS?: number]} Entry Without a time, it is older than any other.
 * @typedef {{ names: Map<string, string>, isAtHospital: boolean }} Outcome
 */

/**
 * The newest entry for each person. Equal lists come out in the same order.
 * @param {Entry[]} entries
 */
function newest(entries) {
  const byTime = [...entries].sort(([, name, time = 0], [, otherName, otherTime = 0]) => time - otherTime || (name < otherName ? -1 : 1));
  return [...new Map(byTime.map((entry) => [entry[0], entry])).values()].sort(([did], [other]) => (did < other ? -1 : 1));
}

/**
 * @param {any} me
 * @param {Entry[]} entries
 */
async function encrypt(me, entries) {
  const { seal } = await import('./seals.js');
  const list = JSON.stringify(entries);
  const filling = ' '.repeat(BLOCK_BYTES - (utf8(list).length % BLOCK_BYTES));
  return seal(me.sealingPublic, utf8(list + filling), PURPOSE);
}

/**
 * Null if the list is for another key, or damaged. Neither may keep her from signing in.
 * @param {any} me
 * @param {() => Uint8Array} read
 * @returns {Promise<Entry[] | null>}
 */
async function decrypt(me, read) {
  const { openSeal } = await import('./seals.js');
  try {
    return newest(JSON.parse(text(await openSeal(me, read(), PURPOSE))));
  } catch {
    return null;
  }
}

/** Some private windows have no storage. */
function storedLists() {
  try {
    return Object.entries(localStorage).filter(([id]) => id.startsWith(PREFIX));
  } catch {
    return [];
  }
}

/**
 * Merge entries with this browser's copy, and return all.
 * @param {any} me
 * @param {Entry[]} entries
 * @param {boolean} isKept whether the browser may store them
 */
async function mergeInBrowser(me, entries, isKept) {
  let own = { id: PREFIX + hex(random(8)), entries: /** @type {Entry[]} */ ([]) };
  for (const [id, encrypted] of storedLists()) {
    const opened = await decrypt(me, () => unhex(encrypted));
    if (opened) own = { id, entries: opened };
  }
  const merged = newest([...own.entries, ...entries]);
  if (isKept && !isSame(merged, own.entries)) localStorage.setItem(own.id, hex(await encrypt(me, merged)));
  return merged;
}

/**
 * Merge entries with her hospital's copy, and return all. Null at another hospital.
 * @param {any} me
 * @param {Entry[]} entries
 */
async function mergeAtHospital(me, entries) {
  const path = `/v1/people/${me.did}/given-names`;
  // Nothing waits for a second try: her next visit merges again.
  const { kept_here: isKeptHere, sealed } = await (await ask(me, 'GET', path, { triesMax: 1 })).json();
  if (!isKeptHere) return null;
  const stored = (sealed && await decrypt(me, () => unbase64url(sealed))) || [];
  const merged = newest([...stored, ...entries]);
  if (!isSame(merged, stored)) {
    const body = utf8(JSON.stringify({ sealed: base64(await encrypt(me, merged)) }));
    await ask(me, 'POST', path, { body, type: 'application/json', triesMax: 1 });
  }
  return merged;
}

/** @type {(one: Entry[], other: Entry[]) => boolean} */
const isSame = (one, other) => JSON.stringify(one) === JSON.stringify(other);

/** @param {Entry[]} entries */
const byDid = (entries) => new Map(entries.filter(([, name]) => name).map(([did, name]) => [did, name]));

/**
 * Her names by DID, as this browser has them.
 * @param {any} me
 * @param {Map<string, string>} known names that count unless the copy has newer ones
 */
export const namesInBrowser = async (me, known = new Map()) => byDid(await mergeInBrowser(me, [...known], false));

/**
 * Bring the copies up to date, and return her names by DID.
 * @param {any} me
 * @param {object} options
 * @param {boolean} options.isKept whether the browser may store them
 * @param {Map<string, string>} [options.known] what the page shows now. After a new key, no copy opens, and these remain
 * @param {[did: string, name: string]} [options.change] an empty name removes one
 * @returns {Promise<Outcome>}
 */
export async function mergeGivenNames(me, { isKept, known = new Map(), change }) {
  let entries = await mergeInBrowser(me, [...known], isKept);
  if (change) {
    const [, , beforeS = 0] = entries.find(([did]) => did === change[0]) ?? [];
    entries = await mergeInBrowser(me, [...entries, [...change, Math.max(nowS(), beforeS + 1)]], isKept);
  }
  const withHospital = await mergeAtHospital(me, entries).catch(() => null);
  if (withHospital) entries = await mergeInBrowser(me, withHospital, isKept);
  return { names: byDid(entries), isAtHospital: Boolean(withHospital) };
}
