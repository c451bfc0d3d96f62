// The charts that a patient has activated at other hospitals. The ledger permits by chart, so each gets a copy of her consents.
// `caretrace/client/consent_copies.py` does the same for the command line.
import { LETTERS, parseDid, rawId } from './bytes.js';
import { commit, provision, revoke } from './ledger.js';
import { get, getAll } from './node.js';

/** @typedef {{ member: string, patient: string | null, status: string }} OwnChart */
/**
 * @typedef {{ member: string, patient: string, matches_known: boolean, to_copy: string[], uncopyable: string[], copies: string[],
 *   to_revoke: string[] }} ActivatedChart
 */
/** @typedef {{ me: any, network?: any, patient: string }} Signer */

// The same as ACTIVATION_END_S in node/ledger/contracts/signers.py.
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

  /**
   * The consents and exclusions of an activated chart that are no copies of the account's.
   * @param {ActivatedChart} chart
   */
  async rulesOnlyOf({ patient, copies }) {
    return (await this.#listOf('consents', { patient })).filter(({ consent }) => !copies.includes(consent));
  }

  /** The consents that open any of the charts, and the exclusions that bind all of them. */
  async rules() {
    const [own, ...others] = await Promise.all([
      this.#listOf('consents', { patient: this.#patient }), ...this.activated.map((chart) => this.rulesOnlyOf(chart)),
    ]);
    return [...own, ...others.flat().filter(({ kind }) => kind === 'consent')];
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

/**
 * Revoke the copies of the consents that she has revoked.
 * @param {Signer} signer
 */
export async function revokeCopies(signer) {
  const outdated = (await ownCharts(signer)).activated.flatMap((chart) => chart.to_revoke);
  await Promise.all(outdated.map((id) => revoke(signer.me, signer.network, rawId(LETTERS.consent, id))));
}

/** @type {(time: string | null) => number | null} */
const seconds = (time) => (time ? Math.floor(Date.parse(time) / 1000) : null);
/** @type {(day: string | null) => number | null} */
const dayNumber = (day) => (day ? Number(day.replaceAll('-', '')) : null);

/**
 * The node offers to copy only provisions without tags, records, care teams and studies.
 * @param {any} shown
 * @returns {object}
 */
function toSign({ effect, period, practitioners, members, roles, actions, purposes, categories, days, provisions }) {
  return provision({
    effect, members, roles, actions, purposes, categories,
    period: { start: seconds(period.start), end: seconds(period.end) },
    days: { start: dayNumber(days.start), end: dayNumber(days.end) },
    practitioners: practitioners.map((/** @type {string} */ did) => parseDid(did)),
    provisions: provisions.map(toSign),
  });
}
