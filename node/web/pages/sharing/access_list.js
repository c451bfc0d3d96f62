// Who may read a patient's records now, and on which grounds. Home, and every row and preview of Sharing, ask here.
//
// This only describes access: the ledger decides it. The words used here:
// * A rule is a consent or an exclusion, of any chart of the account (js/account.js).
// * A recipient is whom a consent names: a person, a care team, a hospital, a study, or everybody.
// * A party is anybody with a row in Sharing.
// * A block is an exclusion that keeps a party from all records. With `emergency`, it also holds in an emergency.
// * A consent is dormant for a recipient if it has not ended, but the node says that it permits them nothing now.
// `offers(page)` tells whether the signed-in person has that page. A delegate without 'seen' sees no emergencies, and
// one without 'care-team' does not see who belongs to a team.
import { Account, isActivation } from '../../js/account.js';
import { get, nowS } from '../../js/node.js';
import { actorsOf, endOf, isStanding, isToRead, isUnlimited } from '../names.js';
import { peopleOf, treatingAt } from '../provisions.js';
import { pendingGrants } from './pending_grants.js';
import { EVERYBODY, exceptionsOf, kindOf, recipientsOf } from './recipients.js';

/**
 * @typedef {import('../../js/account.js').Rule} Rule
 * @typedef {import('./pending_grants.js').PendingGrant} PendingGrant
 * @typedef {{ kind: 'consent' | 'treatment' | 'emergency' | 'delegation', holder: string, entry?: any }} Ground
 *   `holder` is the recipient who has it. `entry` is the treatment or the emergency, as the node lists it
 */

/** @type {(provision: any) => string[]} */
const teamsOf = ({ care_teams: teams, provisions }) => [...teams, ...provisions.flatMap(teamsOf)];

/** @type {(person: { delegates?: any[] }) => string[]} */
const readersOf = ({ delegates }) => (delegates ?? [])
  .filter(({ scopes, until }) => scopes.includes('read') && !isActivation(until))
  .map(({ delegate }) => delegate);

/** @type {(consent: Rule, recipient: string) => string | undefined} */
const dormancyOf = ({ dormant_for: dormant = [] }, recipient) => dormant.find((/** @type {any} */ entry) => entry.recipient === recipient)?.reason;

/**
 * The `count` of studies that follow her research rule; null without either. A sealed rule is counted only where it is `sealedAt`.
 * @param {any} here
 */
export async function loadResearch({ me, patient }) {
  const { rule, studies, sealed } = await get(me, `/v1/research/${patient}`).catch((error) => {
    if (error.status === 403) return { studies: [] }; // For who only decides about consents.
    throw error;
  });
  if (rule?.status !== 'set' && !studies.length) return null;
  return { count: studies.length, sealedAt: sealed && !sealed.opened ? sealed.member : null };
}

/**
 * Whether her research rule may keep her in a study without a consent.
 * @param {any} here
 */
export async function mayHaveResearchRule({ me, patient }) {
  try {
    return (await get(me, `/v1/research/${patient}`)).rule?.status === 'set';
  } catch {
    return true; // Not every delegate may ask, and Stop must work without the answer.
  }
}

export class AccessList {
  #names;
  #seesTeams;
  #pending;

  /** @param {any} here */
  static async load(here, loadingAccount = Account.load(here)) {
    const { me, names, offers } = here;
    // She must be able to end consents also while this fails.
    const loaded = await loadingAccount.catch(() => null);
    const account = loaded ?? new Account(here);
    // The outbox comes first, so that a grant that commits meanwhile is not missing from both lists.
    const pending = pendingGrants(me, account.charts);
    const [rules, stays, people, cases] = await Promise.all([
      account.allRules(),
      account.treatments(),
      Promise.all(account.charts.map((chart) => get(me, `/v1/people/${chart}`))),
      offers('seen') ? account.list('cases') : [],
    ]);
    const list = new AccessList(here, { account, isComplete: Boolean(loaded), rules, stays, people, cases, pending });
    names.learn(list.emergencies);
    const chartsWithTeams = new Set(rules.filter(({ provision }) => teamsOf(provision).length).map(({ charts }) => charts[0]));
    if (offers('care-team')) await Promise.all([...chartsWithTeams].map((chart) => names.teams(chart)));
    await names.lookAgain([...list.#grantees(), ...list.emergencies.map(({ practitioner }) => practitioner)]);
    await names.look([...rules.flatMap((rule) => [...peopleOf(rule.provision), ...rule.paused_for ?? []]), ...list.readingDelegates]);
    await names.lookStudies(list.recipients.filter((recipient) => kindOf(recipient) === 'study'));
    return list;
  }

  /**
   * @param {any} here
   * @param {{ account: Account, isComplete: boolean, rules: Rule[], stays: any, people: any[], cases: any[], pending: PendingGrant[] }} loaded
   *   Unless it `isComplete`, she may have charts that the account lacks. `people` has the person of each chart.
   */
  constructor({ names, patient, offers }, { account, isComplete, rules, stays, people, cases, pending }) {
    const [person, ...ofAddedCharts] = people;
    this.#pending = pending;
    this.#names = names;
    this.#seesTeams = offers('care-team');
    /** @type {boolean} */
    this.seesEmergencies = offers('seen');
    this.account = account;
    this.isComplete = isComplete;
    this.rules = rules;
    /** The rules of the account's first chart. Its exclusions bind all charts. */
    this.ownRules = rules.filter(({ charts }) => charts[0] === patient);
    this.consents = rules.filter((rule) => rule.kind === 'consent' && isStanding(rule));
    this.exclusions = rules.filter((rule) => rule.kind === 'exclusion' && isStanding(rule));
    /** @type {string} */
    this.member = person.member;
    /** @type {any[]} */
    this.delegates = person.delegates ?? [];
    const readers = readersOf(person);
    /** Those who read an added chart. On the ledger, she is a guardian of her added charts herself. */
    this.addedChartGuardians = account.activated.flatMap(({ member }, place) => readersOf(ofAddedCharts[place])
      .filter((did) => did !== patient)
      .map((did) => ({ did, member })));
    this.readingDelegates = [...new Set([...readers, ...this.addedChartGuardians.map(({ did }) => did)])];
    /** @type {any[]} */
    this.treatments = stays.treatments;
    /** @type {boolean} */
    this.isTreatmentGround = stays.is_ground;
    /** @type {any[]} */
    this.standingExceptions = stays.exceptions ?? [];
    // The node judges by its last block, which may be old.
    this.emergencies = cases.filter(({ permits, until }) => permits && Date.parse(until) > nowS() * 1000);
  }

  /** The emergencies whose clinician no exclusion keeps from all records. */
  get unblockedEmergencies() {
    return this.emergencies.filter(({ practitioner }) => !this.blocksOf(practitioner).some(({ emergency }) => emergency));
  }

  get recipients() {
    return [...new Set(this.consents.flatMap(({ provision }) => recipientsOf(provision)))];
  }

  /** @param {string} recipient */
  consentsTo(recipient) {
    return this.consents.filter(({ provision }) => recipientsOf(provision).includes(recipient));
  }

  /**
   * The consents by which a recipient reads, unless they are blocked.
   * @param {string} recipient
   */
  readingConsentsTo(recipient) {
    return this.consentsTo(recipient).filter((consent) => isToRead(consent.provision) && !dormancyOf(consent, recipient));
  }

  /**
   * The node's reason why no consent to a recipient permits anything now.
   * @param {string} recipient
   */
  whyDormant(recipient) {
    const reasons = this.consentsTo(recipient).map((consent) => dormancyOf(consent, recipient));
    return reasons.every(Boolean) ? reasons[0] : undefined;
  }

  /**
   * Everybody who has a row: treating hospitals, recipients, delegates, and blocked people and hospitals.
   * @returns {string[]}
   */
  get parties() {
    const blocked = this.exclusions.flatMap(({ provision }) => [...provision.practitioners, ...provision.members]).filter((party) => this.blocksOf(party).length);
    return [...new Set([...this.treatments.map(({ member }) => member), ...this.recipients, ...this.readingDelegates, ...blocked])];
  }

  /** The parties who can read outside an emergency. */
  get readers() {
    return this.parties.filter((party) => ['delegate', 'treats', 'consent', 'indirect'].includes(this.standingOf(party)));
  }

  /**
   * The widest ground on which a party reads outside an emergency, or why they do not.
   * @param {string} party
   */
  standingOf(party) {
    const stay = this.treatmentAt(party);
    // A delegate comes before a block, because only an exclusion by name binds a delegate.
    if (this.#readsAsDelegate(party)) return 'delegate';
    if (this.blocksOf(party).length) return 'blocked';
    if (stay && stay.status !== 'excluded') return 'treats';
    if (this.readingConsentsTo(party).length) return 'consent';
    // Only a treatment with the status 'excluded' gets here.
    if (stay) return 'blocked';
    // 'indirect': this person reads on another party's ground, such as a team's consent or a hospital's treatment.
    if (kindOf(party) === 'person' && this.otherGrounds(party).some(({ kind }) => kind !== 'emergency')) return 'indirect';
    return this.whyDormant(party) ? 'dormant' : 'none';
  }

  /** @param {string} hospital */
  treatmentAt(hospital) {
    return this.treatments.find(({ member }) => member === hospital);
  }

  /**
   * A delegate's `entry` in the first chart, the `hospitals` of the charts that they read, and the `exclusions` that name them.
   * @param {string} did
   */
  delegationOf(did) {
    const entry = this.delegates.find(({ delegate, scopes }) => delegate === did && scopes.includes('read'));
    const added = this.addedChartGuardians.filter((guardian) => guardian.did === did).map(({ member }) => member);
    return {
      entry,
      hospitals: entry ? [this.member, ...added] : added,
      isGuardian: !entry || entry.attested_by?.length > 0,
      exclusions: this.exclusions.filter((exclusion) => this.#namesPerson(exclusion, did)),
    };
  }

  /**
   * Only an exclusion by name binds a delegate.
   * @param {string} did
   */
  #readsAsDelegate(did) {
    return this.readingDelegates.includes(did) && !this.blocksOf(did).some((exclusion) => this.#namesPerson(exclusion, did));
  }

  /**
   * @param {Rule} exclusion
   * @param {string} did
   */
  #namesPerson({ provision }, did) {
    return this.#names.withFormerDids(did).some((/** @type {string} */ each) => provision.practitioners.includes(each));
  }

  /**
   * The consents by which a recipient could once read. The last to end is first.
   * @param {string} recipient
   * @returns {Rule[]}
   */
  endedConsentsTo(recipient) {
    const ended = this.rules.filter((rule) => rule.kind === 'consent' && !isStanding(rule));
    /** @type {any[]} */
    const theirs = kindOf(recipient) === 'person'
      ? this.#names.allowing(recipient, ended)
      : ended.filter(({ provision }) => recipientsOf(provision).includes(recipient));
    return theirs.sort((a, b) => Date.parse(endOf(b)) - Date.parse(endOf(a)));
  }

  /** @param {string[]} charts */
  hospitalsOf(charts) {
    return charts.map((chart) => this.account.activated.find(({ patient }) => patient === chart)?.member ?? this.member);
  }

  /**
   * The exclusions that may keep somebody of a recipient from some records.
   * @param {string} recipient
   * @returns {Rule[]}
   */
  restrictionsOf(recipient) {
    const exclusions = this.exclusions.filter(({ provision }) => isToRead(provision));
    if (kindOf(recipient) === 'hospital') {
      /** @param {string} actor */
      const mayWorkThere = (actor) => actor.split('/')[0] === recipient || kindOf(actor) === 'team' || this.#roleAt(actor, recipient);
      return exclusions.filter(({ provision }) => !actorsOf(provision).length || actorsOf(provision).some(mayWorkThere));
    }
    if (kindOf(recipient) !== 'person') return exclusions;
    return exclusions.filter(({ provision }) => this.#names.isMeant(recipient, provision) && !this.#names.isLeftOut(recipient, provision));
  }

  /**
   * The exclusions that keep all of a recipient from all records.
   * @param {string} recipient
   * @returns {Rule[]}
   */
  blocksOf(recipient) {
    if (kindOf(recipient) === 'person') {
      // Without its teams, a delegate cannot tell whom an exclusion spares.
      const understood = this.ownRules.filter(({ provision }) => this.#seesTeams || !provision.provisions.flatMap(teamsOf).length);
      return this.#names.excluding(recipient, understood);
    }
    return this.ownRules.filter(({ kind, status, withheld, provision }) => {
      const actors = actorsOf(provision);
      const isTotal = kind === 'exclusion' && status === 'active' && !withheld && isUnlimited({ ...provision, period: {} });
      return isTotal && (!actors.length || actors.includes(recipient));
    });
  }

  /**
   * What lets a recipient, or somebody of theirs, read without a consent to that recipient.
   * @param {string} recipient
   * @returns {Ground[]}
   */
  otherGrounds(recipient) {
    const people = this.#peopleOf(recipient);
    const unblocked = people.filter((did) => !this.blocksOf(did).length && !this.#names.hasLeft(did));
    const isOpenHospital = kindOf(recipient) === 'hospital' && !this.blocksOf(recipient).length;
    const own = this.consentsTo(recipient);
    /** @type {Ground[]} */
    const grounds = [];
    for (const holder of this.recipients) {
      const consents = this.readingConsentsTo(holder).filter((consent) => !own.includes(consent));
      if (!consents.length) continue;
      const staff = this.#peopleOf(holder, people);
      const reachesSomebody = unblocked.some((did) => staff.includes(did) && this.#names.allowing(did, consents).length);
      // A delegate may not be allowed to see who belongs to a team.
      const isUnknownTeam = kindOf(holder) === 'team' && !this.#seesTeams && (unblocked.length > 0 || isOpenHospital);
      if (reachesSomebody || isUnknownTeam || (holder === EVERYBODY && isOpenHospital)) grounds.push({ kind: 'consent', holder });
    }
    for (const entry of this.treatments.filter(({ status }) => status !== 'excluded')) {
      const isTheirs = entry.member === recipient || unblocked.some((did) => this.#readsDuringStay(did, entry.member));
      if (isTheirs) grounds.push({ kind: 'treatment', holder: entry.member, entry });
    }
    for (const did of people) {
      const entry = this.unblockedEmergencies.find(({ practitioner }) => practitioner === did);
      if (entry) grounds.push({ kind: 'emergency', holder: did, entry });
      if (this.#readsAsDelegate(did)) grounds.push({ kind: 'delegation', holder: did });
    }
    return grounds;
  }

  /**
   * Whether a recipient, or somebody of theirs, has any ground to read.
   * @param {string} recipient
   */
  mayRead(recipient) {
    const hasConsent = this.readingConsentsTo(recipient).length > 0;
    return (hasConsent && !this.blocksOf(recipient).length) || this.otherGrounds(recipient).length > 0;
  }

  /**
   * Whether a grant in the outbox may let a recipient, or somebody of theirs, read. In doubt, it may.
   * @param {string} recipient
   */
  hasPendingGrant(recipient) {
    if (this.blocksOf(recipient).length) return false;
    /** @param {string} grantee */
    const mayOverlap = (grantee) => grantee === recipient || kindOf(grantee) !== kindOf(recipient) || kindOf(grantee) === 'team';
    return this.#pending.some(({ recipients }) => recipients.some(mayOverlap));
  }

  /**
   * Her earlier exceptions that concern a recipient and these kinds of records. They do not bind a new consent.
   * @param {string} recipient
   * @param {string[]} categories none means all
   * @returns {any[]}
   */
  exceptionsAbout(recipient, categories) {
    const people = this.#peopleOf(recipient);
    /** @param {any} provision */
    const concerns = (provision) => !actorsOf(provision).length || people.some((did) => this.#names.isMeant(did, provision))
      || actorsOf(provision).some((actor) => actor.split('/')[0] === recipient);
    /** @param {{ categories: string[] }} denial */
    const overlaps = ({ categories: denied }) => !denied.length || !categories.length || denied.some((kind) => categories.includes(kind));
    const ofConsents = exceptionsOf(this.consents.filter(({ provision }) => concerns(provision)));
    const ofEnded = this.standingExceptions.filter((exception) => exception.lifted_by).map(({ provision }) => provision);
    return [...ofConsents, ...ofEnded].filter(concerns).filter(overlaps);
  }

  /**
   * The people who belong to a recipient. Of a hospital's staff, only the `candidates` are known.
   * @param {string} recipient
   * @returns {string[]}
   */
  #peopleOf(recipient, candidates = this.#namedPeople()) {
    switch (kindOf(recipient)) {
      case 'person': return [recipient];
      case 'team': return this.#names.peopleOfTeam(recipient);
      case 'hospital': return candidates.filter((did) => this.#roleAt(did, recipient));
      case 'everybody': return candidates;
      default: return [];
    }
  }

  /**
   * The people whom a consent in force names, directly or by a care team.
   * @returns {string[]}
   */
  #grantees() {
    const provisions = this.consents.map(({ provision }) => provision);
    return [...provisions.flatMap(peopleOf), ...provisions.flatMap(teamsOf).flatMap((team) => this.#names.peopleOfTeam(team))];
  }

  /**
   * Somebody's role at a hospital, or at one that has merged into it.
   * @param {string} did
   * @param {string} hospital
   * @returns {string | null}
   */
  #roleAt(did, hospital) {
    const { member, presentMember, role } = this.#names.enrolmentOf(did);
    return [member, presentMember].includes(hospital) ? role : null;
  }

  /** @returns {string[]} */
  #namedPeople() {
    return [...new Set([
      ...this.rules.flatMap(({ provision }) => peopleOf(provision)),
      ...this.#grantees(),
      ...this.emergencies.map(({ practitioner }) => practitioner),
      ...this.readingDelegates,
    ])];
  }

  /**
   * @param {string} did
   * @param {string} member the hospital that treats her
   */
  #readsDuringStay(did, member) {
    const names = this.#names;
    const isLeftOut = this.standingExceptions.some(({ provision }) => names.isMeant(did, provision) && isUnlimited({ ...provision, purposes: [] }));
    return treatingAt(member).includes(`${member}/${this.#roleAt(did, member)}`) && !isLeftOut;
  }
}
