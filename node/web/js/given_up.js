// Remembers the calls that this browser no longer sends. A hospital may have one already, and commit it until it expires.
//
// Sharing still counts such a grant as pending (pages/sharing/pending_grants.js). An entry of outbox.js has the signed
// call as `envelope`. One that `isAsked` has expired already, so it is not remembered. `tried` gives null if the
// browser refuses its storage.
import { base64, fromBase64 } from './bytes.js';
import { nowS } from './node.js';
import { forget, left, tried } from './outbox.js';

/** @typedef {{ did: string, key: string, untilS: number, envelope: string }} GivenUpCall */

const ITEM = 'caretrace.given-up';

/** @type {GivenUpCall[] | null} In a window that stores nothing, they last as long as the page. */
let unstored = null;

/** @returns {GivenUpCall[]} */
const read = () => unstored ?? tried(() => JSON.parse(localStorage.getItem(ITEM) ?? '[]')) ?? [];

/** @param {GivenUpCall[]} calls */
function write(calls) {
  const isRefused = tried(() => localStorage.setItem(ITEM, JSON.stringify(calls))) === null;
  unstored = isRefused ? calls : null;
}

/**
 * Take an entry out of the outbox.
 * @param {{ did: string }} me
 * @param {string} key
 */
export function stopSending(me, key) {
  const entry = left(me).find((waiting) => waiting.key === key);
  if (entry && !entry.isAsked) write([...read(), { did: me.did, key, untilS: entry.untilS, envelope: base64(entry.envelope) }]);
  forget(key);
}

/**
 * Return a person's calls that have not expired, and remove all that have.
 * @param {{ did: string }} me
 */
export function givenUp(me) {
  const calls = read();
  const unexpired = calls.filter(({ untilS }) => nowS() <= untilS);
  if (unexpired.length < calls.length) write(unexpired);
  return unexpired.filter(({ did }) => did === me.did).map(({ key, envelope }) => ({ key, envelope: fromBase64(envelope), isGivenUp: true }));
}
