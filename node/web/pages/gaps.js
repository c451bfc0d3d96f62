// Says that a file still lacks records of a hospital's EHR, and asks again until they have arrived.
import { get } from '../js/node.js';
import { words } from '../words/words.js';
import { h } from './view.js';

const COPYING_MS = 1000;
const UNREACHABLE_MS = 5000;

/** @typedef {{ member: string, cause: string, types: string[] }} Gap */
/** @typedef {{ kinds: { category: string, count: number }[], incomplete?: Gap[] }} Overview */
/** @typedef {{ me: object, names: { hospital: (member: string) => string } }} Here */

/** @type {(overview: Overview) => string} */
const countsOf = ({ kinds }) => kinds.map(({ category, count }) => `${category} ${count}`).join();

/** @type {(here: Here, gaps: Gap[]) => Node[]} */
const linesOf = ({ names }, gaps) => gaps.map(({ member, cause, types }) => h('p', {},
  words(`gap.${cause}`, { hospital: names.hospital(member) }),
  (!types.length || types.includes('AllergyIntolerance')) && [' ', h('strong', {}, words('gap.allergies'))]));

/**
 * Return the warning above a patient's records. It is hidden while nothing is missing.
 * @param {Here} here
 * @param {string} patient
 * @param {Overview} first the overview that the page shows
 * @param {(overview: Overview, hasMore: boolean) => void} onRecords called when records have arrived, or none are left to come
 */
export function gapWarning(here, patient, first, onRecords) {
  const place = h('div', { class: 'card alarm tight part', id: 'gaps', role: 'alert' });
  let shown = '';

  /** @param {Overview} overview */
  function show(overview) {
    const gaps = overview.incomplete ?? [];
    const lines = linesOf(here, gaps);
    const text = lines.map((each) => each.textContent).join();
    // A screen reader repeats an alert after each change.
    if (text !== shown) place.replaceChildren(...lines);
    shown = text;
    place.hidden = !gaps.length;
    const causes = gaps.map(({ cause }) => cause);
    if (causes.some((each) => each !== 'refused')) setTimeout(() => again(overview), causes.includes('copying') ? COPYING_MS : UNREACHABLE_MS);
  }

  /** @param {Overview} before */
  async function again(before) {
    if (!place.isConnected) return;
    /** @type {Overview} */
    let overview;
    try {
      overview = await get(here.me, '/v1/records', { patient, overview: 'counts' });
    } catch {
      // The warning stays, and says what to do.
      place.append(h('p', {}, words('gap.reload')));
      return;
    }
    show(overview);
    const hasMore = countsOf(overview) !== countsOf(before);
    if (hasMore || place.hidden) onRecords(overview, hasMore);
  }

  show(first);
  return place;
}
