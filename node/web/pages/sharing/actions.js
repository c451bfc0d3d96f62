// How a patient changes who may read: share, stop, and the exclusion behind Block and Hide.
//
// A consent permits, and an exclusion denies. A consent covers one chart, so it has `copies`: the ids of equal
// consents in the charts that the patient has added to her account (js/account.js). They must end with it.
// `here` is the page's context (app.js). `me` signs. `patient` owns the chart, and is not `me` if a delegate acts.
//
// Stop has two steps, because the list on the page may be old (js/restrictions.js). `stopShown` ends the consents that
// she has seen. When the node is confirmed to be up to date, `stopListed` ends those that the page did not know.
import { Account, isSameProvision, toSign } from '../../js/account.js';
import { LETTERS, parseDid, rawId } from '../../js/bytes.js';
import { commit, finish, grant, knownHeight, provision as provisionOf, revoke } from '../../js/ledger.js';
import { restrict } from '../../js/restrictions.js';
import { isStanding } from '../names.js';
import { extendNewConsent } from '../own_charts.js';
import { excludeWithDelegates } from './companions.js';
import { pendingGrants } from './pending_grants.js';
import { EVERYBODY, kindOf, recipientsOf } from './recipients.js';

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
 * `emergency: true` would deny them in an emergency too. `dated` is for a decision that was made earlier, elsewhere.
 * @param {any} here
 * @param {object} denied the fields of the provision
 */
export const exclude = (here, denied) => excludeWithDelegates(here, provisionOf({ effect: 'deny', ...denied }), false);

/**
 * The recipient of a stop as the ledger names it.
 * @param {string} recipient
 */
function named(recipient) {
  const kind = kindOf(recipient);
  if (kind === 'hospital') return { recipient: null, member: recipient };
  return { recipient: kind === 'person' ? parseDid(recipient) : rawId(kind === 'team' ? LETTERS.team : LETTERS.study, recipient), member: null };
}

/** @type {(here: any, chart: string, recipient: string) => Promise<unknown>} Also refuses the grants that are on their way. */
const stop = ({ me, network }, chart, recipient) =>
  commit(me, network, 'consent.stop', { ...named(recipient), patient: chart === me.did ? null : parseDid(chart) });

/**
 * End all consents to a recipient, in all charts. Return whether the node has confirmed that it knows them all.
 * @param {any} here
 * @param {AccessList} shown
 * @param {string} recipient
 */
export function stopSharing(here, shown, recipient) {
  // This also ends a consent that names others too: the page has told her who else loses access (consents.js).
  async function stopShown() {
    const hasStops = recipient !== EVERYBODY && await knownHeight(here.me) !== null;
    if (hasStops) await Promise.all(shown.account.charts.map((chart) => stop(here, chart, recipient)));
    else await revokeAll(here, shown.consentsTo(recipient).flatMap(withCopies));
    // A grant can be revoked only once it has committed. So wait for those in the outbox, and `stopListed` ends them.
    // One that fails either gives no access, or stays pending in the list. One that `isGivenUp` is no longer sent.
    const pending = pendingGrants(here.me, shown.account.charts).filter(({ recipients, isGivenUp }) => !isGivenUp && recipients.includes(recipient));
    await Promise.allSettled(pending.map((entry) => finish(here.me, here.network, entry)));
  }
  return restrict(here, { kind: 'stop', of: recipient, subject: { recipient } }, stopShown, stopListed);
}

/**
 * End the consents that the outbox or another device has added since the page was drawn. Return whether some stay.
 * pages/unfinished.js may call this days later. A consent from after `untilMs` is a new decision of hers, and stays.
 * @type {import('../../js/restrictions.js').SendRest}
 */
export async function stopListed(here, { recipient }, untilMs) {
  const rules = await (await Account.load(here)).allRules();
  const consents = rules.filter((rule) => rule.kind === 'consent' && isStanding(rule) && recipientsOf(rule.provision).includes(recipient));
  // One that names others too stays, because she has not been told that they would lose access.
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
  // A copy is recognised by its provision. So those of an equal consent now belong to the new one, and must stay.
  await revokeAll(here, replaced.flatMap((old) => (isSameProvision(old.provision, provision) ? [old.consent] : withCopies(old))));
  return warning;
}
