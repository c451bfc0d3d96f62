// The names that a patient gives to her carers outlast a sign-out. They are encrypted to her key, under a random id,
// so the next user of the browser learns neither the names nor whose they are.
import { hex, random, text, unhex, utf8 } from './bytes.js';
import { withName } from './keyring.js';

const PREFIX = 'caretrace.names.';
const PURPOSE = utf8('CARETRACE/given-names/1');

/** Some private windows have no storage. */
function storedLists() {
  try {
    return Object.entries(localStorage).filter(([id]) => id.startsWith(PREFIX));
  } catch {
    return [];
  }
}

/**
 * @param {any} me
 * @returns {Promise<{ id: string, names: Map<string, string> }>}
 */
async function ownList(me) {
  for (const [id, encrypted] of storedLists()) {
    try {
      const { openSeal } = await import('./seals.js');
      return { id, names: new Map(JSON.parse(text(await openSeal(me, unhex(encrypted), PURPOSE)))) };
    } catch { /* It is somebody else's, or damaged. Neither may keep her from signing in. */ }
  }
  return { id: PREFIX + hex(random(8)), names: new Map() };
}

/** @param {any} me */
export const loadGivenNames = async (me) => (await ownList(me)).names;

/**
 * @param {any} me
 * @param {string} did
 * @param {string} name empty to forget it
 */
export async function saveGivenName(me, did, name) {
  const [{ seal }, { id, names }] = await Promise.all([import('./seals.js'), ownList(me)]);
  const plain = utf8(JSON.stringify([...withName(names, did, name)]));
  localStorage.setItem(id, hex(await seal(me.sealingPublic, plain, PURPOSE)));
}
