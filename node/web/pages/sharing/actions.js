// How a patient changes who may read: share, stop, and the exclusion behind Block and Hide.
import { Account, isSameProvision, toSign } from '../../js/account.js';
import { LETTERS, parseDid, rawId } from '../../js/bytes.js';
import { commit, finish, grant, provision as provisionOf, revoke } from '../../js/ledger.js';
import { restrict } from '../../js/restrictions.js';
import { isStanding } from '../names.js';
import { extendNewConsent } from '../own_charts.js';
import { pendingGrants } from './pending_grants.js';
import { recipientsOf } from './recipients.js';

/** @typedef {import('../../js/account.js').Rule} Rule */
/** @typedef {import('./access_list.js').AccessList} AccessList */

/** @param {Rule} consent */
const withCopies = ({ consent, copies }) => [consent, ...copies];

/**
 * All are signed before the first answer, so the outbox has all of them if the connection breaks.
 * @param {any} here
 * @param {string[]} ids
 */
const revokeAll = ({ me, network }, ids) => Promise.all([...new Set(ids)].map((id) => revoke(me, network, rawId(LETTERS.consent, id))));

/**
 * Deny some readers or some records, except in an emergency.
 * @param {any} here
 * @param {object} denied the fields of the provision
 */
export const exclude = ({ me, network, patient }, denied) => commit(me, network, 'consent.exclude', {
  provision: provisionOf({ effect: 'deny', ...denied }), emergency: false, patient: patient === me.did ? null : parseDid(patient), dated: null,
});

/**
 * End all consents to a recipient, in all charts. Return whether the node has confirmed that it knows them all.
 * @param {any} here
 * @param {AccessList} shown
 * @param {string} recipient
 */
export function stopSharing(here, shown, recipient) {
  async function stopShown() {
    await revokeAll(here, shown.consentsTo(recipient).flatMap(withCopies));
    // A grant can be revoked only once it has committed. One that fails either gives no access, or stays pending in the list.
    const pending = pendingGrants(here.me, shown.account.charts).filter(({ recipients, isGivenUp }) => !isGivenUp && recipients.includes(recipient));
    await Promise.allSettled(pending.map((entry) => finish(here.me, here.network, entry)));
  }
  return restrict(here, { kind: 'stop', of: recipient, subject: { recipient } }, stopShown, stopListed);
}

/**
 * End the consents that the outbox or another device has added since the page was drawn. Return whether some stay.
 * @type {import('../../js/restrictions.js').SendRest}
 */
export async function stopListed(here, { recipient }, untilMs) {
  const rules = await (await Account.load(here)).allRules();
  const consents = rules.filter((rule) => rule.kind === 'consent' && isStanding(rule) && recipientsOf(rule.provision).includes(recipient));
  // One that names others too needs its own preview.
  const ending = consents.filter(({ provision, time }) => recipientsOf(provision).length === 1 && Date.parse(time) <= untilMs);
  await revokeAll(here, ending.flatMap(withCopies));
  return ending.length < consents.length;
}

/**
 * Grant a consent, and then end those that it replaces. In this order, an interruption locks no physician out.
 * @param {any} here
 * @param {Rule} consent as its preview has shown it
 * @param {Rule[]} replaced
 * @returns {Promise<string>} a warning; empty if all went well
 */
export async function share(here, { provision, charts }, replaced) {
  const { me, network, patient } = here;
  /** @type {any} */
  const stated = { ...toSign(provision), patient: patient === me.did ? null : parseDid(patient) };
  const warning = await extendNewConsent(here, await grant(me, network, stated), charts);
  // The copies of an equal consent are those of the new one now.
  await revokeAll(here, replaced.flatMap((old) => (isSameProvision(old.provision, provision) ? [old.consent] : withCopies(old))));
  return warning;
}
