// Proves the trails of a patient's unclaimed charts, which hospitals have matched or merged with hers.
//
// A trail is a chart's accesses on the ledger (js/trail.js). An unclaimed chart is one that a hospital has made without
// an account. A delegate gets none of these proofs. `said` is the ledger's event from which a line was made.
import { fetchMatchedTrail, isFromStart, linesOf } from '../../js/trail.js';
import { isSeen } from '../names.js';

/** @typedef {import('./visits.js').Line} Line */

/**
 * Return the verified trail of each of these charts. One without a whole proof is left out, and the page says so.
 * @param {any} here
 * @param {string[]} charts
 * @returns {Promise<Map<string, any>>}
 */
export async function matchedTrails(here, charts) {
  const { me, patient } = here;
  const trails = new Map();
  if (patient !== me.did) return trails;
  for (const chart of charts.filter((each) => each !== patient)) {
    /** @type {any} */
    const trail = await fetchMatchedTrail(me, await here.verify(), chart).catch((error) => {
      // An error with a code is a refusal or a failed check. Any other is a fault of this page.
      if (!error.code) throw error;
      return null;
    });
    if (trail && isFromStart(trail)) trails.set(chart, trail);
  }
  return trails;
}

/**
 * Return the lines of the `matchedTrails`.
 * @param {any} here
 * @param {string[]} charts
 * @returns {Promise<Map<string, Line[]>>}
 */
export async function provedMatches(here, charts) {
  const { names } = here;
  const proved = new Map();
  for (const [chart, trail] of await matchedTrails(here, charts)) {
    /** @type {any[]} */
    const lines = linesOf(trail).filter(isSeen);
    await names.look(lines.map(({ actor }) => actor).filter((actor) => actor.startsWith('did:')));
    names.learn(lines);
    proved.set(chart, lines.map((line) => ({ ...line, member: line.member ?? names.memberOf(line.actor) ?? line.said.reporter })));
  }
  return proved;
}
