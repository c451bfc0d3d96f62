// Who may read a patient's records now, and on which grounds. Every card, preview and confirmation of Sharing asks here.
import { Account } from '../../js/account.js';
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
const readersOf = ({ delegates }) => (delegates ?? []).filter(({ scopes }) => scopes.includes('read')).map(({ delegate }) => delegate);

export class AccessList {
  #names;
  #seesTeams;
  #pending;

  /** @param {any} here */
  static async load(here) {
    const { me, names, offers } = here;
    // She must be able to end consents also while this fails.
    const loaded = await Account.load(here).catch(() => null);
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
    await names.lookAgain(list.#grantees());
    await names.look([...rules.flatMap((rule) => [...peopleOf(rule.provision), ...rule.paused_for ?? []]), ...list.readingDelegates]);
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
    /** @type {string} */
    this.member = person.member;
    /** @type {any[]} */
    this.delegates = person.delegates ?? [];
    const readers = readersOf(person);
    /** Those who read an added chart, but not the first. On the ledger, she is a guardian of her added charts herself. */
    this.addedChartGuardians = account.activated.flatMap(({ member }, place) => readersOf(ofAddedCharts[place])
      .filter((did) => did !== patient && !readers.includes(did))
      .map((did) => ({ did, member })));
    this.readingDelegates = [...readers, ...this.addedChartGuardians.map(({ did }) => did)];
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
   * The consent with which a recipient's access ended.
   * @param {string} recipient
   * @returns {Rule | undefined}
   */
  lastEnded(recipient) {
    const ended = this.rules.filter((rule) => rule.kind === 'consent' && !isStanding(rule));
    /** @type {any[]} */
    const theirs = kindOf(recipient) === 'person'
      ? this.#names.allowing(recipient, ended)
      : ended.filter(({ provision }) => recipientsOf(provision).includes(recipient));
    return theirs.sort((a, b) => Date.parse(endOf(b)) - Date.parse(endOf(a)))[0];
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
    const exclusions = this.rules.filter(({ kind, status, provision }) => kind === 'exclusion' && isStanding({ status }) && isToRead(provision));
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
    const unblocked = people.filter((did) => !this.blocksOf(did).length);
    const isOpenHospital = kindOf(recipient) === 'hospital' && !this.blocksOf(recipient).length;
    const own = this.consentsTo(recipient);
    /** @type {Ground[]} */
    const grounds = [];
    for (const holder of this.recipients) {
      const consents = this.consentsTo(holder).filter((consent) => !own.includes(consent) && isToRead(consent.provision));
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
      const blocks = this.blocksOf(did);
      if (entry) grounds.push({ kind: 'emergency', holder: did, entry });
      // Only an exclusion by name binds a delegate.
      const isBlockedByName = blocks.some(({ provision }) => provision.practitioners.includes(did));
      if (this.readingDelegates.includes(did) && !isBlockedByName) grounds.push({ kind: 'delegation', holder: did });
    }
    return grounds;
  }

  /**
   * Whether a recipient, or somebody of theirs, has any ground to read.
   * @param {string} recipient
   */
  mayRead(recipient) {
    const hasConsent = this.consentsTo(recipient).some(({ provision }) => isToRead(provision));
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
