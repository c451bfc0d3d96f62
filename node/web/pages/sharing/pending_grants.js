// The grants in this browser's outbox, and those that it has given up sending. Each may still commit.
import { encodeDid } from '../../js/bytes.js';
import { givenUp } from '../../js/given_up.js';
import { callOf } from '../../js/ledger.js';
import { left } from '../../js/outbox.js';
import { fromSigned } from '../provisions.js';
import { recipientsOf } from './recipients.js';

/** @typedef {{ key: string, recipients: string[], isGivenUp: boolean }} PendingGrant `key` is that of its outbox entry */

/**
 * @param {any} me
 * @param {string[]} charts
 * @returns {PendingGrant[]}
 */
export function pendingGrants(me, charts) {
  const pending = [];
  // An entry that asks its signer has expired, and commits only if they agree again.
  const waiting = left(me).filter(({ isAsked }) => !isAsked);
  for (const entry of [...waiting, ...givenUp(me)]) {
    const grant = grantIn(callOf(entry));
    if (!grant) continue;
    const chart = grant.patient ? encodeDid(grant.patient) : me.did;
    if (!charts.includes(chart)) continue;
    pending.push({ key: entry.key, recipients: recipientsOf(fromSigned(grant.provision)), isGivenUp: Boolean(entry.isGivenUp) });
  }
  return pending;
}

/** @param {{ method: string, args: any }} call */
function grantIn({ method, args }) {
  if (method === 'consent.answer') return args.grant;
  return method === 'consent.grant' ? args : null;
}
