// What came with a cancelled visit or report stays in sight, and says so. node/formats/summary/cancellations.py has the same rules.
// A custodian marks the records that it derives. An EHR's own FHIR is stored as it was sent, so only its references tell.
import { STOPPED_STATUSES, VISIT_CANCELLATION_NOTES } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { extensionsOf } from './derived.js';
import { list, string } from './entries.js';
import { namesStay } from './stays.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./stays.js').Find} Find */

// The types that are marked if their visit is cancelled. A medicine that has ended needs no mark.
const DEPENDENTS = /^(Condition|Procedure|MedicationRequest|MedicationStatement)$/;
const NOTES = Object.values(VISIT_CANCELLATION_NOTES);

/**
 * Return the entries, each with its `visitCancellation`: "cancelled", "deleted" or empty.
 * @param {Entry[]} entries
 * @param {Find} find
 * @returns {Entry[]}
 */
export function withVisitCancellations(entries, find) {
  const cancelled = entries.filter(({ type, resource }) => type === 'Encounter' && resource.status === 'cancelled');
  const standing = entries.filter(({ type, resource }) => type === 'Encounter' && !['cancelled', 'entered-in-error'].includes(resource.status));
  return entries.map((entry) => {
    const hasEnded = entry.type !== 'Procedure' && [...STOPPED_STATUSES, 'completed'].includes(entry.resource.status);
    if (!DEPENDENTS.test(entry.type) || hasEnded) return entry;
    const marked = string(extensionsOf(entry.resource, 'visit-cancelled')[0]?.valueCode);
    const isNamed = (/** @type {Entry} */ visit) => namesStay(entry, visit, find);
    // A visit that is registered again may have its old number.
    const stated = cancelled.some(isNamed) && !standing.some(isNamed) ? 'cancelled' : '';
    return { ...entry, visitCancellation: marked in VISIT_CANCELLATION_NOTES ? marked : stated };
  });
}

/** @type {(entry: { visitCancellation?: string }) => boolean} A deleted visit may only have been purged, so its facts count as past ones. */
export const isOfCancelledVisit = ({ visitCancellation }) => visitCancellation === 'cancelled';

/** @type {(entry: { visitCancellation?: string }) => string} */
export const visitWords = ({ visitCancellation }) => (visitCancellation ? words(`chart.visit.${visitCancellation}`) : '');

/** @type {(notes: string[]) => string[]} `visitWords` says that in the reader's language. */
export const withoutVisitNote = (notes) => notes.filter((note) => !NOTES.includes(note));

/**
 * Return the results that only cancelled reports have.
 * @param {Entry[]} reports
 * @param {Find} find
 */
export function resultsOfCancelledReports(reports, find) {
  const resultsOf = (/** @type {boolean} */ isCancelled) => reports.filter(({ resource }) => (resource.status === 'cancelled') === isCancelled)
    .flatMap((report) => [...list(report.resource.result).map((each) => find(report, each)), ...list(report.resource.contained)]);
  const standing = new Set(resultsOf(false));
  return new Set(resultsOf(true).filter((each) => !standing.has(each)));
}
