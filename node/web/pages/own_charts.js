// Names the patient's other health records, which an action of this account does not reach.
import { get } from '../js/node.js';
import { words } from '../words/words.js';
import { h } from './view.js';

/** @typedef {{ member: string, patient: string | null, status: string }} OwnChart */

/**
 * Return a sentence for each other chart, with its hospital. Who acts for the patient gets none.
 * @param {any} here
 * @param {string[]} ignored the statuses that do not matter for this action
 * @returns {Promise<string[]>}
 */
export async function otherChartLines({ me, names, patient }, ignored = []) {
  if (patient !== me.did) return [];
  // She must be able to give and end consents also while this fails.
  /** @type {{ charts: OwnChart[] } | null} */
  const found = await get(me, '/v1/patient-files/own', { patient }).catch(() => null);
  if (!found) return [words('otherChart.unknown')];
  const lines = found.charts.filter(({ status }) => !ignored.includes(status))
    .map(({ member, status }) => words(`otherChart.${status}`, { hospital: names.hospital(member) }));
  return [...new Set(lines)];
}

/**
 * Return a note that names the charts which a list, a download or a consent leaves out; null if there are none.
 * @param {any} here
 */
export async function otherChartsNote(here) {
  const lines = await otherChartLines(here, ['emptied']);
  return lines.length ? h('p', { class: 'card', id: 'other-charts' }, [words('otherChart.notCovered'), ...lines].join(' ')) : null;
}
