// Lets an exclusion of everybody bind the patient's delegates too.
//
// Only an exclusion that names a delegate binds them, unless they are a later guardian. So one that names nobody gets
// a *companion*, which repeats it for the delegates.
// A companion is recognised by its purposes, and ends when no exclusion needs it any more.
// caretrace/client/companions.py does the same for the commands.
import { isSameProvision, toSign } from '../../js/account.js';
import { LETTERS, parseDid, rawId } from '../../js/bytes.js';
import { commit, endExclusion } from '../../js/ledger.js';
import { get, getAll } from '../../js/node.js';
import { actorsOf, isStanding, isToRead } from '../names.js';

/** @typedef {import('../../js/account.js').Rule} Rule */

const PURPOSES = ['FAMRQT', 'PATRQT'];

/** @type {(provision: any, practitioners: unknown[]) => any} */
const companion = (provision, practitioners) => ({ ...provision, practitioners, actions: ['read'], purposes: PURPOSES });

/** @type {(provision: any) => boolean} */
const isAgainstEverybody = (provision) => !actorsOf(provision).length && isToRead(provision)
  && (!provision.purposes.length || PURPOSES.some((each) => provision.purposes.includes(each)));

/** @type {(rule: Rule) => boolean} */
export const isCompanion = ({ provision }) => provision.practitioners.length > 0 && isSameProvision(provision, companion(provision, provision.practitioners));

/** @type {(rule: Rule, main: Rule) => boolean} */
export const accompanies = (rule, main) => isCompanion(rule) && isAgainstEverybody(main.provision)
  && isSameProvision(rule.provision, companion(main.provision, rule.provision.practitioners));

/** @type {(list: import('./access_list.js').AccessList, rules: Rule[]) => string[]} The delegates who still read what these hide. */
export const unboundDelegates = (list, rules) => list.readingDelegates
  .filter((did) => !list.restrictionsOf(did).some((rule) => rules.some((main) => accompanies(rule, main))))
  .filter((did) => !rules.some((rule) => bindsLaterGuardian(rule, list.delegates.find(({ delegate }) => delegate === did))));

/** @type {(rule: any, guardian?: { delegate: string, appointed?: string }) => boolean} She could not name him yet. */
const bindsLaterGuardian = ({ provision, delegate, time }, guardian) => Boolean(guardian?.appointed) && !delegate
  && isAgainstEverybody(provision) && Date.parse(time) <= Date.parse(guardian?.appointed ?? '')
  && !provision.provisions.some((/** @type {any} */ { practitioners }) => practitioners.includes(guardian?.delegate));

/** @type {(rule: Rule, did: string) => boolean} */
const names = ({ provision }, did) => provision.practitioners.includes(did);

/** @type {(me: any, patient: string) => Promise<Rule[]>} */
const exclusionsOf = async (me, patient) =>
  (await getAll(me, '/v1/consents', { patient }, 'consents', 'before')).filter((/** @type {Rule} */ each) => each.kind === 'exclusion' && isStanding(each));

/** @type {(here: any, provision: object, emergency: boolean) => Promise<unknown>} */
const commitExclusion = ({ me, network, patient }, provision, emergency) =>
  commit(me, network, 'consent.exclude', { provision, emergency, patient: patient === me.did ? null : parseDid(patient), dated: null });

/**
 * Commit an exclusion, and its companion if it needs one.
 * @param {any} here
 * @param {object} provision
 * @param {boolean} emergency
 */
export async function excludeWithDelegates(here, provision, emergency) {
  const { me, patient } = here;
  const sent = commitExclusion(here, provision, emergency);
  // The companion is signed before the first answer, so the outbox has both. Without a connection, it follows.
  const person = () => get(me, `/v1/people/${patient}`);
  const [receipt] = await Promise.all([sent, isAgainstEverybody(provision) && person().catch(() => sent.then(person)).then(exclude)]);
  return receipt;

  /** @param {{ delegates?: { delegate: string, attested_by: string[] }[] }} found */
  async function exclude({ delegates = [] }) {
    // Only the patient excludes a guardian. In a chart that she has activated, her account is a delegate.
    const others = delegates.filter(({ delegate, attested_by: by }) => delegate !== me.did && (patient === me.did || !by.length));
    if (others.length) await commitExclusion(here, companion(provision, others.map(({ delegate }) => parseDid(delegate))), false);
  }
}

/**
 * Commit the companions that one person lacks, for her exclusions of everybody.
 * @param {any} here
 * @param {string} delegate
 * @returns {Promise<() => Promise<unknown>>} ends them again
 */
export async function excludeNewDelegate(here, delegate) {
  const standing = await exclusionsOf(here.me, here.patient);
  const own = standing.filter((rule) => names(rule, delegate));
  for (const main of standing.filter((rule) => isAgainstEverybody(rule.provision) && !own.some((each) => accompanies(each, rule)))) {
    await commitExclusion(here, companion(toSign(main.provision), [parseDid(delegate)]), false);
  }
  /** @type {(rule: Rule) => boolean} */
  const isNew = (rule) => isCompanion(rule) && names(rule, delegate) && !own.some(({ consent }) => consent === rule.consent);
  return async () => endExclusions(here, (await exclusionsOf(here.me, here.patient)).filter(isNew));
}

/**
 * End the exclusions that hide something from one person. One that names others too is first signed again for those.
 * @param {any} here
 * @param {string} delegate
 */
export async function unhideFrom(here, delegate) {
  const own = (await exclusionsOf(here.me, here.patient)).filter((rule) => names(rule, delegate) && isToRead(rule.provision));
  for (const { provision, emergency } of own) {
    const rest = { ...provision, practitioners: provision.practitioners.filter((/** @type {string} */ did) => did !== delegate) };
    if (actorsOf(rest).length) await commitExclusion(here, toSign(rest), emergency);
  }
  await endExclusions(here, own);
}

/**
 * Sign an exclusion and its companions again with other exceptions. The old ones end afterwards, so nothing opens in between.
 * @param {any} here
 * @param {Rule} exclusion
 * @param {object[]} provisions
 */
export async function replaceExclusion(here, exclusion, provisions) {
  const old = [exclusion, ...(await exclusionsOf(here.me, here.patient)).filter((rule) => accompanies(rule, exclusion))];
  await Promise.all(old.map(({ provision, emergency }) => commitExclusion(here, { ...toSign(provision), provisions }, emergency)));
  await endExclusions(here, [exclusion]);
}

/**
 * End some exclusions, and then the companions that none needs any more.
 * @param {any} here
 * @param {Rule[]} rules
 */
export async function endExclusions({ me, network }, rules) {
  /** @type {(some: Rule[]) => Promise<unknown>} All are signed before the first answer, so the outbox has all of them. */
  const end = (some) => Promise.all(some.map(({ consent }) => endExclusion(me, network, rawId(LETTERS.exclusion, consent))));
  await end(rules);
  for (const patient of new Set(rules.filter(({ provision }) => isAgainstEverybody(provision)).map((rule) => rule.patient))) {
    const standing = await exclusionsOf(me, patient);
    /** @type {(rule: Rule) => boolean} */
    const isNeeded = (rule) => standing.some((main) => accompanies(rule, main));
    // An excluded delegate cannot compare them.
    if (!standing.some(({ withheld }) => withheld)) await end(standing.filter((each) => isCompanion(each) && !isNeeded(each)));
  }
}
