// A report may come as one result for each line. A line means nothing out of its place, so they are read as one text.
// node/formats/summary/reports.py has the same rules.
//
// For example, a laboratory may send "No evidence of" and "malignancy" as two results. results.js asks for
// the `writtenReports`, and shows each as one line of the summary, which `joinLines` makes.
//
// An `Item` is one value of an Observation, which is its `resource`:
// * `title` is the name that people see. `test` is equal for results that can replace each other, and otherwise empty.
// * `range` is its usual range in words, and `flag` a word such as "high". `susceptibility` is one such as "resistant".
// * `isolate` names the organism on which an antibiotic was tested (cultures.js).
// * `asContained`: the Observation as its report contains it. A reference leads there, not to the copy in `resource`.
//
// A `Line` is made by `resultLine` in results.js. Its `mark` is its colour: 'danger', 'abnormal', 'check' or empty.
// `stressed` has the notes that must not be missed. A `group` puts it below a heading, or into a fold.
import { day, dayWords, grouped, hasCode, list, named, unique } from './entries.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {Record<string, any>} Item A value, as `itemsOf` in results.js makes it. */
/** @typedef {Record<string, any>} Line */
/** @typedef {{ title: string, parts: (Item | undefined)[], items: Item[] }} WrittenReport A missing part is undefined. The `items` get no other line. */

// Stands for a result that the report names, but that is not in any record that the reader has opened.
const OMISSION = '[…]';

// An empty line of a text comes as a result whose value is absent for the reason 'unknown'.
/** @type {(item: Item) => boolean} */
const isBlank = ({ hasValue, resource }) => !hasValue && hasCode(resource.dataAbsentReason, 'unknown');

/**
 * Return those of a report's results that form its text. A number belongs to it only if it may be about one of several organisms.
 * @param {Item[]} results
 */
function textAmong(results) {
  const byTest = grouped(results, (/** @type {Item} */ { title }) => title);
  const needsContext = (/** @type {Item} */ { susceptibility, title }) => susceptibility || byTest.get(title).length > 1;
  const parts = results.filter((each) => each.value.number === undefined || needsContext(each));
  const isText = parts.some((each) => each.resource.valueString || needsContext(each));
  return new Set(isText ? parts : []);
}

/**
 * Find the reports that are read as one text.
 * @param {Item[]} items
 * @param {Entry[]} reports
 * @param {import('./stays.js').Find} find
 * @param {(item: Item) => boolean} standsAlone
 * @returns {WrittenReport[]}
 */
export function writtenReports(items, reports, find, standsAlone) {
  const itemOf = new Map(items.map((item) => [item.asContained ?? item.resource, item]));
  const organisms = new Set(items.map(({ isolate }) => isolate?.organism));
  // A result that can be understood alone is not merged: it has a range or components, is part of a culture's table, or
  // `standsAlone`, as a blood group does. The others are `free` until a report takes them, so each is in one text.
  const hasOwnLine = (/** @type {Item} */ item) => item.range || item.resource.component || item.isolate || organisms.has(item.value.text) || standsAlone(item);
  const free = new Set(items.filter((item) => !hasOwnLine(item)));
  const byTest = grouped(items, (/** @type {Item} */ { test }) => test);
  // A correction may have a report of its own, with only the changed parts.
  const fullestFirst = [...reports].sort((a, b) => list(b.resource.result).length - list(a.resource.result).length);
  return fullestFirst.flatMap((report) => {
    const results = list(report.resource.result).map((each) => itemOf.get(find(report, each)));
    const text = textAmong(unique(results).filter((each) => free.has(each)));
    const [first] = text;
    // A single text keeps its own line if it has a trend, or is one test of a panel.
    const isTest = text.size === 1 && first.test && (byTest.get(first.test).length > 1 || results.length > 1);
    if (!first || isTest) return [];
    for (const item of text) free.delete(item);
    // An organism that has a line of its own still heads the lines below it.
    const parts = results.filter((each) => !each || text.has(each) || organisms.has(each.value.text));
    return [{ title: named(report.resource.code) || first.title, parts, items: [...text] }];
  });
}

// Whether parts with one name are told apart by their codes. If they bear the report's own name and have no numbers,
// they are taken for lines of one text, and get none.
/** @type {(sameName: Item[], hasReportsName: boolean) => boolean} Some senders give each line of one text its own code. */
const needCodes = (sameName, hasReportsName) => unique(sameName.map(({ codes }) => codes[0])).length > 1
  && (!hasReportsName || sameName.some(({ value }) => value.number !== undefined));

/** @type {(report: WrittenReport) => string} Each part has its own flag, and its name and day where these change. */
export function textOfReport({ title, parts }) {
  let previous = { title, when: parts.find(Boolean)?.when };
  const byName = grouped(parts.filter(Boolean), (/** @type {Item} */ part) => part.title);
  const ambiguous = [...byName].filter(([name, same]) => needCodes(same, name === title)).map(([name]) => name);
  const texts = parts.map((part) => {
    if (!part) return OMISSION;
    const ownTitle = ambiguous.includes(part.title) && part.codes.length ? `${part.title} (${part.codes[0]})` : part.title;
    const name = ownTitle !== previous.title && ownTitle.replace(`${title}: `, '');
    const date = day(part.when) !== day(previous.when) && dayWords(part.when);
    const heading = unique([name, date]).join(', ');
    const flag = parts.length > 1 && (part.flag || part.susceptibility);
    previous = { title: ownTitle, when: part.when };
    return [heading && `${heading}:`, !isBlank(part) && part.value.text, part.value.unit, flag && `(${flag})`].filter(Boolean).join(' ');
  });
  return texts.filter((text, place) => text !== OMISSION || texts[place - 1] !== OMISSION).join('\n');
}

/**
 * Join the lines of a report's parts. It gets the gravest mark.
 * @param {WrittenReport} report
 * @param {Line[]} lines
 * @returns {Line}
 */
export function joinLines(report, lines) {
  const all = (/** @type {string} */ field) => unique(lines.flatMap((each) => each[field]));
  // Without any mark, a line outside a group wins, so that the report is not folded along with one quiet part.
  const gravest = lines.find(({ mark }) => mark === 'danger') ?? lines.find(({ mark }) => mark) ?? lines.find(({ group }) => !group) ?? lines[0];
  return {
    ...gravest, title: report.title, value: textOfReport(report), flag: report.parts.length > 1 ? '' : gravest.flag,
    isJoined: report.parts.length > 1, isProse: true, test: '', codes: [], history: undefined, moment: lines[0].moment, date: lines[0].date,
    notes: all('notes'), stressed: all('stressed'), hospitals: all('hospitals').sort(), records: all('records'), ownRecords: all('ownRecords'),
  };
}
