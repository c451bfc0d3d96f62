// What is known of a line beyond its records: that the patient disputes it, or that its product was recalled.
import { detailsOf, fetchMessages } from '../../js/messages.js';
import { get } from '../../js/node.js';
import { hasWords, words } from '../../words/words.js';
import { unique, wordsIn } from '../summary/entries.js';

/** @typedef {import('./contents.js').Line} Line */
/** @typedef {{ product: string, lot: string, is_uncertain?: boolean, reasons?: string[] }} Recall */
/** @typedef {{ recalls: Recall[], unanswered: string[] }} Recalls */

/**
 * Return the recalled products that a patient got. Patients have them among their messages.
 * @param {any} me
 * @param {string} patient
 * @param {boolean} isForPatient
 * @param {string[]} charts The matched charts that a clinician reads together.
 * @returns {Promise<Recalls>}
 */
export async function fetchRecalls(me, patient, isForPatient, charts = [patient]) {
  if (!isForPatient) {
    /** @type {Recalls[]} */
    const told = await Promise.all(charts.map((chart) => get(me, '/v1/patient-recalls', { patient: chart })));
    const byText = new Map(told.flatMap(({ recalls }) => recalls).map((recall) => [formatRecall(recall), recall]));
    return { recalls: [...byText.values()], unanswered: unique(told.flatMap(({ unanswered }) => unanswered)) };
  }
  const status = await get(me, '/v1/status');
  const { messages, unanswered } = await fetchMessages(me, status, patient);
  const notices = await Promise.all(messages.filter((each) => each.kind === 'recall' && each.person === patient).map((each) => detailsOf(me, status, each)));
  return { recalls: notices.map(({ about = '', reference = '', ...rest }) => ({ ...rest, product: about, lot: reference })), unanswered };
}

/** @param {Recall} recall */
export function formatRecall(recall) {
  const reasons = (recall.reasons ?? []).map((code) => (hasWords(`recallReason.${code}`) ? words(`recallReason.${code}`) : code));
  const product = words(recall.is_uncertain ? 'chart.possiblyRecalled' : 'chart.recalled', { product: recall.product, lot: recall.lot });
  return reasons.length ? `${product}. ${reasons.join(' ')}` : product;
}

/** @type {(recall: Recall, line: Line) => boolean} Prescriptions name no product code. So this goes by the name, and the note repeats the product. */
export const mayConcern = ({ product }, { title }) => wordsIn(title).includes(wordsIn(product)[0]);

/**
 * Return a line with its disputes and recalls. Such a line is never folded.
 * @param {Line} line
 * @param {Map<string, { dispute?: string }>} listed
 * @param {Recall[]} recalls
 * @returns {Line}
 */
export function annotate(line, listed, recalls) {
  const disputes = line.records.map((/** @type {string} */ record) => listed.get(record)?.dispute).filter(Boolean);
  const notes = unique([...disputes.map((/** @type {string} */ state) => words(`chart.dispute.${state}`)), ...recalls.filter((each) => mayConcern(each, line)).map(formatRecall)]);
  if (!notes.length) return line;
  return { ...line, mark: line.mark || 'check', group: line.group === 'usual' ? '' : line.group, notes: [...notes, ...line.notes], stressed: [...notes, ...line.stressed] };
}
