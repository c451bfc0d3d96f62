// Extends an action to the health records that the patient has activated, and names those that it does not reach.
//
// She activates a chart by adding it to her account (js/account.js). A chart outside the account has a `status`:
// * 'unclaimed': a hospital has made it without an account. She can ask for it.
// * 'claimed': it belongs to another account of hers. 'linked': she has linked that account with this one.
// * 'emptied': it is a duplicate whose records were moved to her chart.
// A consent covers an activated chart by a copy. `to_copy` are the consents that still need one, and `uncopyable` those
// that cannot have one.
import { copyConsents, ownCharts } from '../js/account.js';
import { LETTERS, typedId } from '../js/bytes.js';
import { event } from '../js/ledger.js';
import { words } from '../words/words.js';
import { h } from './view.js';

/**
 * What a page uses, for an action on one of the account's charts.
 * @type {(here: any, patient?: string) => any}
 */
export const atChart = (here, patient = here.patient) => Object.create(here, { patient: { value: patient } });

/**
 * Return a sentence for each chart outside the account, with its hospital. Who acts for the patient gets none.
 * @param {any} here
 * @param {string[]} ignored the statuses that do not matter for this action
 * @returns {Promise<string[]>}
 */
export async function otherChartLines(here, ignored = []) {
  // She must be able to give and end consents also while this fails.
  const found = await ownCharts(here).catch(() => null);
  if (!found) return [words('otherChart.unknown')];
  const lines = found.charts.filter(({ status }) => !ignored.includes(status))
    .map(({ member, status }) => words(`otherChart.${status}`, { hospital: here.names.hospital(member) }));
  return [...new Set(lines)];
}

/** @type {(id: string, text: string) => HTMLElement} */
const noteWithLink = (id, text) => h('p', { class: 'card', id }, text, ' ', h('a', { href: '#elsewhere' }, words('page.elsewhere')));

/**
 * Return a note that names the charts which a list, a download or a consent leaves out; null if there are none.
 * @param {any} here
 */
export async function otherChartsNote(here) {
  const lines = await otherChartLines(here, ['emptied']);
  return lines.length ? noteWithLink('other-charts', [words('otherChart.notCovered'), ...lines].join(' ')) : null;
}

/**
 * Return a note that names the activated charts which some consent does not cover; null if there are none.
 * @param {any} here
 * @param {import('../js/account.js').ActivatedChart[]} activated
 */
export function uncoveredNote({ names }, activated) {
  const members = activated.filter((chart) => chart.to_copy.length + chart.uncopyable.length).map(({ member }) => member);
  return members.length ? noteWithLink('uncovered', words('otherChart.someConsents', { hospitals: names.hospitals(members) })) : null;
}

/**
 * Return a paragraph for a consent, an exclusion or a request that covers only an activated chart.
 * @param {any} here
 * @param {import('../js/account.js').Account} account
 * @param {Record<string, any>} subject
 */
export function onlyThere({ names }, { activated }, { patient }) {
  const chart = activated.find((each) => each.patient === patient);
  return chart && h('p', {}, h('strong', {}, words('otherChart.only', { hospital: names.hospital(chart.member) })));
}

/**
 * Extend a consent that she has just granted. It is in force whatever happens here, so a failure is only a sentence.
 * @param {any} here
 * @param {any} proof of the grant
 * @param {string[]} promised the charts that the page has shown as covered
 * @returns {Promise<string>} empty if all went well
 */
export async function extendNewConsent(here, proof, promised) {
  const granted = event(proof, 'consent.granted');
  const consent = granted && typedId(LETTERS.consent, granted.consent);
  try {
    const { activated } = await ownCharts(here);
    for (const chart of activated) await copyConsents(here, chart, chart.to_copy.filter((id) => id === consent));
    // A hospital ends an activation for a moment to revoke an outdated copy. A grant that was found late has no event.
    const reached = activated.filter((chart) => consent || !chart.to_copy.length).map(({ patient }) => patient);
    const isExtended = promised.every((chart) => chart === here.patient || reached.includes(chart));
    return isExtended ? '' : words('otherChart.notExtended');
  } catch {
    return words('otherChart.notExtended');
  }
}

/**
 * Confirm a consent. Who acts for the patient does not learn of her other charts, so they are told the rule.
 * @type {(here: any, key: string) => string}
 */
export const consentDone = ({ me, patient }, key) => (patient === me.did ? words(key) : `${words(key)} ${words('otherChart.ownConsent')}`);
