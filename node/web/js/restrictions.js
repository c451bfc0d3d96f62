// Finishes a restriction that is computed from a list, such as "stop all consents to Dr Osei".
//
// The list is only as new as the node's last block, and a node that was just cut off does not know that. So such a
// restriction sends what the list has, has the validators confirm that the node is up to date, lists again, and sends the
// rest. caretrace/client/restrictions.py does the same for commands.
//
// A *job* is the patient's wish. It is stored before anything is sent, and removed after the last step, so a closed page
// loses none. pages/unfinished.js shows the jobs that are left, and finishes them when the node is confirmed.
// That can be days later. A job then ends only what was made until its `untilMs`: she may have shared again on purpose.
// A job has ids, but no names: it outlasts a sign-out, and the next user of the browser can read it.
import { ask, nowS } from './node.js';
import { tried } from './outbox.js';

/**
 * @typedef {{ kind: 'stop' | 'study' | 'copies' | 'erase' | 'close' | 'hide', of?: string, subject: any }} Wish
 *   `of` tells wishes of one kind apart, and `subject` is what its `SendRest` needs
 * @typedef {Wish & { key: string, did: string, patient: string, untilMs: number, mustRepeat?: boolean }} Job
 * @typedef {(here: any, subject: any, untilMs: number) => Promise<unknown>} SendRest lists again, and ends what it finds.
 *   It returns 'repeat' if only the patient can finish the job
 */

const PREFIX = 'caretrace.unfinished.';
// The page knows the node's time only to the second.
const CLOCK_MARGIN_MS = 2000;

/** @type {Map<string, Job>} In a window that stores nothing, the jobs last as long as the page. */
const unstored = new Map();
/** @type {Set<string>} The keys of the jobs whose button is still busy. */
const underWay = new Set();
let tellLeft = () => {};

/**
 * Call `tell` whenever a job is left for later.
 * @param {() => void} tell
 */
export const whenLeft = (tell) => { tellLeft = tell; };

/** @param {Job} job */
function store(job) {
  if (tried(() => localStorage.setItem(PREFIX + job.key, JSON.stringify(job))) === null) unstored.set(job.key, job);
}

/** @param {Job} job */
const keep = (job) => store({ ...job, untilMs: nowS() * 1000 + CLOCK_MARGIN_MS });

/**
 * Keep a job until she repeats it or gives it up.
 * @param {Job} job
 */
export const askToRepeat = (job) => store({ ...job, mustRepeat: true });

/** @param {Job} job */
export function forgetJob({ key }) {
  unstored.delete(key);
  tried(() => localStorage.removeItem(PREFIX + key));
}

/**
 * A person's jobs that wait for a confirmation or for her, the oldest first.
 * @param {{ did: string }} me
 * @returns {Job[]}
 */
export function jobsLeft(me) {
  /** @type {(string | null)[]} */
  const names = tried(() => Array.from({ length: localStorage.length }, (_, i) => localStorage.key(i))) ?? [];
  const stored = names.flatMap((name) => (name?.startsWith(PREFIX) && tried(() => JSON.parse(localStorage.getItem(name) ?? ''))) || []);
  return [...stored, ...unstored.values()].filter(({ did, key }) => did === me.did && !underWay.has(key)).sort((a, b) => a.untilMs - b.untilMs);
}

/**
 * Whether a quorum of validators says now that the node is up to date. Any failure means that nobody knows.
 * @param {any} me
 */
export const isConfirmed = (me) => ask(me, 'GET', '/v1/confirmed', { triesMax: 1 }).then(() => true, () => false);

/**
 * Carry out a wish. Return false if only the known part is done; its job then stays.
 * @param {any} here
 * @param {Wish} wish
 * @param {() => Promise<unknown>} sendKnown
 * @param {SendRest} sendRest
 */
export async function restrict(here, wish, sendKnown, sendRest) {
  const { me: { did }, patient } = here;
  // If she presses the same button again, the new job replaces the old one.
  const job = { ...wish, key: [did, patient, wish.kind, wish.of].join('.'), did, patient, untilMs: 0 };
  underWay.add(job.key);
  keep(job);
  try {
    await sendKnown().catch((error) => {
      forgetJob(job); // She sees the refusal, or has chosen to stop trying.
      throw error;
    });
    // Her own grants that were on their way have committed meanwhile, and belong to the job.
    keep(job);
    if (!await isConfirmed(here.me)) return false;
    await sendRest(here, wish.subject, Infinity);
    forgetJob(job);
    return true;
  } finally {
    underWay.delete(job.key);
    tellLeft();
  }
}
