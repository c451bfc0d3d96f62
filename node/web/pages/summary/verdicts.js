// What the summary says of each record. A view that shows a record by itself repeats that, and judges nothing.
//
// The lists (record_rows.js) and the printout use this. A record has a line, or is in a section's `leftOut`, with a
// `reason` that is the end of a key `chart.left.*` in words/chart_en.js. 'ward' is an order of an earlier stay, and
// 'denial' a "none" that other entries contradict.
import { words } from '../../words/words.js';
import { grouped, unique } from './entries.js';

/** @typedef {import('../chart/contents.js').Line} Line */
/** @typedef {{ record: string, name: string, remarks: string[], isReplaced: boolean }} Verdict `name` tells the entries of one record apart. */

// Other reasons to fold a record do not change its meaning.
const REASONS = ['replaced', 'refuted', 'ended', 'ward', 'denial'];

// A line's `group` is the heading below which it stands, and `stressed` has its warnings. 'usual' and 'history' only
// fold quiet results. `isJoined`: it is a report of several results. A denial that `isQuiet` is in doubt, and its title
// says so (chart/contents.js).
/** @type {(line: Line) => string[]} */
function remarksOf({ group, heading, title, stressed, isDenial, isQuiet, isJoined }) {
  if (isJoined) return [words('chart.partOfReport')];
  const saysItsEnd = group === 'stopped' && stressed.length > 0;
  const hasHeading = group && !saysItsEnd && !['usual', 'history'].includes(group);
  return unique([hasHeading && (heading || words(`chart.group.${group}`)), isDenial && isQuiet && title, ...stressed]);
}

/**
 * @param {import('../chart/contents.js').Section[]} sections
 * @returns {Map<string, Verdict[]>}
 */
export function verdictsByRecord(sections) {
  /** @type {Verdict[]} */
  const verdicts = [];
  for (const line of sections.flatMap(({ lines }) => lines)) {
    const name = unique([line.title, !line.isProse && line.value]).join(', ');
    // A result's other records are its earlier values.
    for (const record of line.ownRecords ?? line.records) verdicts.push({ record, name, remarks: remarksOf(line), isReplaced: false });
  }
  for (const { reason, why, named } of sections.flatMap(({ leftOut }) => leftOut)) {
    const about = { remarks: REASONS.includes(reason) ? [why] : [], isReplaced: reason === 'replaced' };
    for (const { name, records } of named) verdicts.push(...records.map((record) => ({ record, name, ...about })));
  }
  return grouped(verdicts, (/** @type {Verdict} */ { record }) => record);
}

/** @type {(verdicts: Verdict[]) => string[]} */
export const verdictWords = (verdicts) => unique(verdicts.flatMap(({ name, remarks }) => remarks.map((remark) => (verdicts.length > 1 ? `${name}: ${remark}` : remark))));
