// What the tour offers, and what it shows beside each step.
import { words } from '../../../node/web/words/words.js';

/**
 * @typedef {{ code: string, message: string }} Failure
 * @typedef {{ kind: string, height: number | null, facts: Record<string, string | number> }} TourEvent
 * @typedef {{ events: TourEvent[], failure: Failure | null }} Outcome
 * @typedef {object} Tour the answer of `GET /tour`
 * @property {string | null} running the step that runs now, or `week`
 * @property {{ name: string, is_running: boolean }[]} hospitals
 * @property {string} patient her DID
 * @property {string | null} ward the address of South's staff pages, in the reference pilot
 * @property {Record<string, string>} packs
 * @property {Record<string, Outcome | null>} chapters
 * @property {Record<string, Outcome | undefined>} steps
 * @property {Record<string, string>} doors the origin of each
 */

export const STEPS = ['refusal', 'consent', 'read', 'forgery', 'failure', 'tampering'];
/** The steps that show on the two people's screens. The others show on the map. */
export const ON_SCREENS = ['refusal', 'consent', 'read'];

/** @param {Tour} tour */
const chartPage = ({ patient }) => `patient/${encodeURIComponent(patient)}`;

/** @param {Tour} tour */
const packQuery = ({ packs }) => new URLSearchParams(Object.entries(packs).map(([kind, code]) => ['pack', `${words(`tour.pack.${kind}`)}|${code}`]));

/**
 * The address of each role's pages. A door is another origin, which knows the tour's language only from its address.
 * @param {Tour} tour
 * @param {string} language
 */
export const doorsOf = (tour, language) => ({
  patient: `${tour.doors.patient}/door?language=${language}`,
  physician: `${tour.doors.physician}/door?language=${language}#${chartPage(tour)}`,
  ...(tour.ward ? { ward: tour.ward } : {}),
  officer: '/staff.html#inbox',
  desk: '/staff.html#desk',
  pharmacist: `${tour.doors.pharmacist}/door?language=${language}&${packQuery(tour)}#counter`,
  operator: '/staff.html#network',
});

/**
 * The addresses of the patient's phone and of the physician's screen after a step. The chart can read records, so it is
 * not shown between the consent and the read.
 * @param {Tour} tour
 * @param {string} step
 * @param {string} language
 */
export const screensAfter = (tour, step, language) => ({
  phone: `${tour.doors.patient}/door?language=${language}&spotlight=Novak#${step === 'consent' ? 'allowed' : 'seen'}`,
  desktop: `${tour.doors.visitor}/door?language=${language}${['refusal', 'read'].includes(step) ? `#${chartPage(tour)}` : '&spotlight=Dummett#patient'}`,
});

/**
 * @param {Tour} tour
 * @param {string} step
 */
export function stateOf({ running, steps }, step) {
  if (running === step) return 'running';
  if (!steps[step]) return 'new';
  return steps[step].failure ? 'failed' : 'done';
}

/**
 * The step to suggest: the first that has not been tried.
 * @param {Tour} tour
 */
export const nextStep = (tour) => STEPS.find((step) => stateOf(tour, step) === 'new');
