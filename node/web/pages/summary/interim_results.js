// A laboratory sends "no growth so far", and later the organisms under other sub-ids. It never takes the first back.
//
// A sub-id (OBX-4 in HL7 v2) tells the results of one test apart. A result's `identifier` is that of its order.
// results.js folds the replaced ones. One with an `interpretation`, or that a final report still names, stays.
import { NO_FINDING_PATTERN } from '../../js/summary_definition.js';
import { senderOf } from './derived.js';
import { list, named, string } from './entries.js';

/** @typedef {import('./contents.js').Entry} Entry */

const NO_FINDING = new RegExp(NO_FINDING_PATTERN, 'i');

/** @type {(result: Entry) => boolean} */
const isEmpty = ({ resource }) => NO_FINDING.test(string(resource.valueString ?? resource.valueCodeableConcept?.text));

/** @type {(result: Entry) => string} */
const testOf = (result) => JSON.stringify([senderOf(result), named(result.resource.code), result.when, result.resource.identifier]);

/**
 * Return each preliminary "no growth" whose order's final report has other results of its test instead.
 * @param {Entry[]} results
 * @param {Entry[]} reports
 * @param {import('./stays.js').Find} find
 * @returns {Set<Entry>}
 */
export function replacedResults(results, reports, find) {
  const final = reports.filter(({ resource }) => ['final', 'corrected'].includes(resource.status));
  const reported = new Set(final.flatMap((report) => list(report.resource.result).map((each) => find(report, each))));
  const answered = new Set(results.filter(({ resource }) => resource.identifier && reported.has(resource)).map(testOf));
  const interim = results.filter(({ resource }) => resource.status === 'preliminary' && !resource.interpretation && !reported.has(resource));
  return new Set(interim.filter((each) => isEmpty(each) && answered.has(testOf(each))));
}
