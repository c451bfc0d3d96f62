// The charts that a patient has activated at other hospitals. The ledger permits by chart, so each gets a copy of her consents.
// `caretrace/client/consent_copies.py` does the same for the command line.
import { LETTERS, parseDid, rawId, unhex } from './bytes.js';
import { commit, provision } from './ledger.js';
import { get, getAll, nowS } from './node.js';

/** @typedef {{ member: string, patient: string | null, status: string }} OwnChart */
/**
 * @typedef {{ member: string, patient: string, matches_known: boolean, to_copy: string[], uncopyable: string[], copies: string[],
 *   to_revoke: string[] }} ActivatedChart
 */
/**
 * @typedef {Record<string, any> & { consent: string, kind: string, status: string, provision: any, charts: string[], copies: string[] }} Rule
 *   a consent or an exclusion as the node shows it. `charts` are its own and those of its `copies`
 */
/** @typedef {{ me: any, network?: any, patient: string }} Signer */

// The same as ACTIVATION_END_S in node/ledger/contracts/signers.py.
// The ledger has an activation as a guardianship of the chart. This end, in the year 2200, marks it as one.
const ACTIVATION_END_S = 7_258_162_861;
/** The statuses of a treatment, from the least access to the most. */
const BY_ACCESS = ['excluded', 'pending', 'active'];

/**
 * Whether a guardianship with this end stands for an activation.
 * @param {string} until
 */
export const isActivation = (until) => seconds(until) === ACTIVATION_END_S;

/**
 * The patient's other charts. Who acts for her gets none.
 * @param {Signer} signer
 * @returns {Promise<{ charts: OwnChart[], activated: ActivatedChart[] }>}
 */
export async function ownCharts({ me, patient }) {
  return { charts: [], activated: [], ...patient === me.did && await get(me, '/v1/patient-files/own', { patient }) };
}

/** A patient's chart together with those that she has activated. Her pages list what concerns any of them. */
export class Account {
  #me;
  #patient;

  /**
   * @param {Signer} signer
   * @param {ActivatedChart[]} activated
   */
  constructor({ me, patient }, activated = []) {
    this.#me = me;
    this.#patient = patient;
    this.activated = activated;
    this.charts = [patient, ...activated.map((chart) => chart.patient)];
  }

  /** @param {Signer} signer */
  static async load(signer) {
    return new Account(signer, (await ownCharts(signer)).activated);
  }

  /**
   * @param {'cases' | 'records' | 'requests'} name
   * @returns {Promise<any[]>}
   */
  async list(name, query = {}) {
    const lists = await Promise.all(this.charts.map((patient) => this.#listOf(name, { ...query, patient })));
    return lists.flat();
  }

  /** Answer like `GET /v1/treatments`. A hospital declares one stay for each chart, so only its widest is listed. */
  async treatments() {
    const responses = await Promise.all(this.charts.map((patient) => get(this.#me, '/v1/treatments', { patient })));
    const widestLast = responses.flatMap(({ treatments }) => treatments)
      .sort((a, b) => BY_ACCESS.indexOf(a.status) - BY_ACCESS.indexOf(b.status) || Date.parse(a.end) - Date.parse(b.end));
    const byMember = new Map(widestLast.map((each) => [each.member, each]));
    return { ...responses[0], treatments: [...byMember.values()] };
  }

  /** The practitioners who have changed hospital, each with the `charts` whose consents wait for the patient's word. */
  async movedPractitioners() {
    const byDid = new Map();
    for (const chart of this.charts) {
      const { moved_practitioners: moved = [] } = await get(this.#me, `/v1/people/${chart}`);
      for (const each of moved) {
        if (!byDid.has(each.practitioner)) byDid.set(each.practitioner, { ...each, charts: [] });
        byDid.get(each.practitioner).charts.push(chart);
      }
    }
    return [...byDid.values()];
  }

  /** The consents and exclusions of all charts. A copy is listed only with its original. */
  async allRules() {
    const [own, ...ofActivated] = await Promise.all(this.charts.map((chart) => this.#rulesOf(chart)));
    const rules = [...own];
    for (const [place, chart] of this.activated.entries()) {
      // Record holders ignore the copy of a revoked consent, and its hospital soon revokes it.
      for (const rule of ofActivated[place].filter(({ consent }) => !chart.to_revoke.includes(consent))) {
        const originals = own.filter((original) => this.#isCopyOf(rule, original));
        if (!originals.length) rules.push(rule);
        for (const original of originals) {
          original.charts = [...new Set([...original.charts, chart.patient])];
          original.copies.push(rule.consent);
        }
      }
    }
    return rules;
  }

  /** The consents that open any of the charts, and the exclusions that bind all of them. */
  async rules() {
    return (await this.allRules()).filter(({ kind, charts }) => kind === 'consent' || charts[0] === this.#patient);
  }

  /**
   * @param {string} chart
   * @returns {Promise<Rule[]>}
   */
  async #rulesOf(chart) {
    return (await this.#listOf('consents', { patient: chart })).map((rule) => {
      // The node judges by its last block, which may be old.
      const hasExpired = !rule.ended && (seconds(rule.provision.period.end) ?? Infinity) < nowS();
      return { ...rule, status: hasExpired ? 'expired' : rule.status, charts: [chart], copies: [] };
    });
  }

  /**
   * As `compare_consents` in node/ledger/views/activations.py, and also for consents that have ended.
   * @param {Rule} rule
   * @param {Rule} original
   */
  #isCopyOf(rule, original) {
    const isCopy = rule.kind === 'consent' && rule.delegate === this.#patient && Boolean(rule.dated);
    const isUnlimited = !original.uses && !original.records_max;
    return isCopy && isUnlimited && rule.status === original.status && isSameProvision(rule.provision, original.provision);
  }

  /**
   * @param {string} name
   * @param {object} query
   * @returns {Promise<any[]>}
   */
  #listOf(name, query) {
    return getAll(this.#me, `/v1/${name}`, query, name, 'before');
  }
}

/**
 * Let some of her consents cover an activated chart.
 * @param {Signer} signer
 * @param {ActivatedChart} chart
 * @param {string[]} consents
 */
export async function copyConsents({ me, network }, chart, consents) {
  for (const id of consents) {
    const original = await get(me, `/v1/consents/${id}`);
    await commit(me, network, 'consent.grant', {
      provision: toSign(original.provision), uses: null, patient: parseDid(chart.patient), records_max: null, dated: original.time.slice(0, 10),
    });
  }
}

/** @type {(time: string | number | null) => number | null} */
const seconds = (time) => (time ? Math.floor(new Date(time).getTime() / 1000) : null);
/** @type {(day: string | null) => number | null} */
const dayNumber = (day) => (day ? Number(day.replaceAll('-', '')) : null);

/**
 * Whether a provision means the same in every chart. Tags, records, care teams and studies belong to one.
 * @param {any} shown
 * @returns {boolean}
 */
export const isCopyable = ({ tags, records, care_teams: teams, studies, provisions }) =>
  ![tags, records, teams, studies].flat().length && provisions.every(isCopyable);

const LISTS = ['practitioners', 'members', 'roles', 'care_teams', 'studies', 'actions', 'purposes', 'categories', 'tags', 'records'];

/**
 * Whether two provisions, as a node shows them, were signed as the same bytes.
 * @param {any} a
 * @param {any} b
 * @returns {boolean}
 */
export const isSameProvision = (a, b) => a.effect === b.effect
  && ['end', 'start'].every((bound) => seconds(a.period[bound]) === seconds(b.period[bound]) && dayNumber(a.days[bound]) === dayNumber(b.days[bound]))
  && LISTS.every((name) => String(a[name]) === String(b[name]))
  && a.provisions.length === b.provisions.length
  && a.provisions.every((/** @type {any} */ inner, /** @type {number} */ place) => isSameProvision(inner, b.provisions[place]));

/** @type {(letter: string, ids: string[]) => unknown[]} */
const rawIds = (letter, ids) => ids.map((id) => rawId(letter, id));

/**
 * Turn a provision as a node shows it into one to sign.
 * @param {any} shown
 * @returns {object}
 */
export function toSign(shown) {
  const { effect, period, members, roles, actions, purposes, categories, days } = shown;
  return provision({
    effect, members, roles, actions, purposes, categories,
    period: { start: seconds(period.start), end: seconds(period.end) },
    days: { start: dayNumber(days.start), end: dayNumber(days.end) },
    practitioners: shown.practitioners.map((/** @type {string} */ did) => parseDid(did)),
    care_teams: rawIds(LETTERS.team, shown.care_teams),
    studies: rawIds(LETTERS.study, shown.studies),
    records: rawIds(LETTERS.record, shown.records),
    tags: shown.tags.map(unhex),
    provisions: shown.provisions.map(toSign),
  });
}
