// The charts that a patient has activated at other hospitals. The ledger permits by chart, so each gets a copy of her consents.
// `caretrace/client/consent_copies.py` does the same for the command line.
import { LETTERS, parseDid, rawId } from './bytes.js';
import { commit, provision, revoke } from './ledger.js';
import { get } from './node.js';

/** @typedef {{ member: string, patient: string | null, status: string }} OwnChart */
/**
 * @typedef {{ member: string, patient: string, matches_known: boolean, to_copy: string[], uncopyable: string[], copies: string[],
 *   to_revoke: string[] }} ActivatedChart
 */
/** @typedef {{ me: any, network?: any, patient: string }} Signer */

// The same as ACTIVATION_END_S in node/ledger/contracts/signers.py.
const ACTIVATION_END_S = 7_258_162_861;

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
