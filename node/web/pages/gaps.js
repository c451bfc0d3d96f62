// Says that a file still lacks records of a hospital's EHR, and asks again until they have arrived.
import { get } from '../js/node.js';
import { hasWords, time, words } from '../words/words.js';
import { h } from './view.js';

const COPYING_MS = 1000;
const UNREACHABLE_MS = 5000;
/** The causes of gaps that end by themselves. */
const PASSING = ['copying', 'outdated', 'unreachable'];

/** @typedef {{ member: string, cause: string, types: string[], as_of?: string | null, records?: string[] }} Gap */
/** @typedef {{ kinds: { category: string, count: number }[], incomplete?: Gap[] }} Overview */
/** @typedef {{ me: object, names: { hospital: (member: string) => string } }} Here */

/** @type {(overview: Overview) => string} */
const countsOf = ({ kinds }) => kinds.map(({ category, count }) => `${category} ${count}`).join();

/**
 * Tell whether a gap may hide resources of a FHIR type.
 * @type {(gap: Gap, type: string) => boolean}
 */
export const concerns = ({ types }, type) => !types.length || types.includes(type);

/**
 * Return a paragraph for each gap, also for one whose cause this release does not know.
 * @type {(here: Here, gaps: Gap[]) => Node[]}
 */
export const gapLines = ({ names }, gaps) => gaps.map((gap) => h('p', {},
  words(hasWords(`gap.${gap.cause}`) ? `gap.${gap.cause}` : 'gap.unknown', { hospital: names.hospital(gap.member) }),
  gap.as_of && [' ', words('gap.asOf', { time: time(gap.as_of) })],
  concerns(gap, 'AllergyIntolerance') && [' ', h('strong', {}, words('gap.allergies'))]));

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
    const lines = gapLines(here, gaps);
    const text = lines.map((each) => each.textContent).join();
    // A screen reader repeats an alert after each change.
    if (text !== shown) place.replaceChildren(...lines);
    shown = text;
    place.hidden = !gaps.length;
    const causes = gaps.map(({ cause }) => cause);
    if (causes.some((each) => PASSING.includes(each))) setTimeout(() => again(overview), causes.includes('copying') ? COPYING_MS : UNREACHABLE_MS);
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
