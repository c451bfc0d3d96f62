// Counts the prescriptions that share a line, and says when a course is due to end. Neither hides a medicine.
// node/formats/summary/orders.py has the same rules.
//
// `firstList` is set for an entry from a document's list of medicines, and `sender` is the system that wrote an entry,
// here called a feed (medicine_lists.js).
import { DAYS_PER_UNIT, ORDERS_NAMED_MAX } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { extensionsOf } from './derived.js';
import { Elements, quantityWords } from './elements.js';
import { day, dayWords, list, numeric, string } from './entries.js';

/** @typedef {import('./medicine_lists.js').Medicine} Medicine */

const DAY_MS = 86_400_000;
const DAYS = new Map(Object.entries(DAYS_PER_UNIT));

/** @type {(medicine: Medicine) => number} */
const refillsOf = ({ resource }) => numeric(resource.dispenseRequest?.numberOfRepeatsAllowed) || 0;

/**
 * Return the day on which a stated duration is over; empty if refills or further steps may follow.
 * @param {Medicine} medicine
 */
function courseEnd(medicine) {
  const { resource } = medicine;
  const dosages = list(resource.dosageInstruction);
  const repeat = dosages[0]?.timing?.repeat;
  const duration = repeat?.boundsDuration ?? extensionsOf(resource, 'course-duration')[0]?.valueDuration;
  if (!duration || duration.comparator || dosages.length !== 1 || refillsOf(medicine)) return '';
  const days = numeric(duration.value) * (DAYS.get(string(duration.code || duration.unit).toLowerCase()) ?? 0);
  const start = day(string(repeat?.boundsPeriod?.start || resource.authoredOn));
  const end = new Date(Date.parse(start) + days * DAY_MS);
  return days >= 1 && start.length === 10 && end.getUTCFullYear() <= 9999 ? day(end.toISOString()) : '';
}

/**
 * One order may come by two feeds, so only one feed counts for each hospital and day. A list orders nothing.
 * @param {Medicine[]} same
 */
function separateOrders(same) {
  const orders = same.filter(({ type, resource, firstList }) => type === 'MedicationRequest' && resource.intent === 'order' && !firstList);
  const occasionOf = (/** @type {Medicine} */ { hospital, when }) => `${hospital} ${day(when)}`;
  // The newest order comes last here, so its feed is the one that counts.
  const feeds = new Map([...orders].reverse().map((order) => [occasionOf(order), order.sender]));
  return orders.filter((order) => feeds.get(occasionOf(order)) === order.sender);
}

/** @param {Medicine} order */
function supplyWords(order) {
  const quantity = Elements.read(order.resource.dispenseRequest?.quantity, [], quantityWords);
  const count = refillsOf(order);
  return [quantity && words('chart.quantity', { quantity }), count && words('chart.refills', { count })].filter(Boolean).join(', ');
}

/**
 * Return the notes for the entries of a current medicine, which come the newest first.
 * @param {Medicine[]} same
 * @returns {string[]}
 */
export function orderNotes(same) {
  const ends = same.map(courseEnd).sort();
  // An empty end sorts first. So the last day is said only if every entry has one.
  const course = ends[0] && words('chart.courseEnd', { day: dayWords(ends.at(-1)) });
  const orders = separateOrders(same);
  if (orders.length < 2) return [course, ...same.map(supplyWords)];
  const named = orders.slice(0, ORDERS_NAMED_MAX).map((order) => [`${dayWords(order.when)} (${order.hospital})`, supplyWords(order)].filter(Boolean).join(', '));
  if (orders.length > ORDERS_NAMED_MAX) named.push('…');
  return [course, words('chart.orders', { count: orders.length, orders: named.join('; ') })];
}
