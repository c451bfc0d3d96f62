// What is new in a patient's records: what a hospital has added within a week, whatever its own date.
import { get } from '../../js/node.js';
import { words } from '../../words/words.js';
import { openLine } from '../chart/lines.js';
import { PLAIN_ORDER, plainSection } from '../chart/plain.js';
import { buttonRow, iconBadge } from '../rows.js';
import { day, grouped, instant } from '../summary/entries.js';
import { html } from '../template.js';
import { briefDay, card, ICONS, ownRecords, pageLink, resultTitle, withHiddenMark } from './lines.js';
import { resultAddress } from './result.js';

/** @typedef {import('../chart/contents.js').Contents} Contents */
/** @typedef {import('../chart/contents.js').Line} Line */
/**
 * @typedef {object} Newest The records that were added last, as the ledger has them.
 * @property {Map<string, { time: string, tags: string[], categories?: string[] }>} records
 * @property {number} sinceMs It has all that were added later.
 */
/** @typedef {{ id: string, lines: Line[] }} News The lines of a section that share a row. */

const WEEK_MS = 7 * 86_400_000;
const RECORDS_ASKED = 200;
const ROWS_MAX = 3;
const FIRST = ['notes', 'results'];

/**
 * @param {any} me
 * @param {string[]} charts
 * @returns {Promise<Newest>}
 */
export async function fetchNewest(me, charts) {
  /** @type {{ records: any[], next?: unknown }[]} */
  const lists = await Promise.all(charts.map((patient) => get(me, '/v1/records', { patient, limit: RECORDS_ASKED })));
  return {
    records: new Map(lists.flatMap(({ records }) => records.map((each) => [each.record, each]))),
    sinceMs: Math.max(0, ...lists.filter(({ next }) => next).map(({ records }) => Date.parse(records.at(-1).time))),
  };
}

/**
 * A letter or a written report has its own row. Results share one for each day, and the lines of another section share one.
 * @param {Contents} contents
 * @param {Newest | undefined} newest
 * @returns {News[]}
 */
function newsIn(contents, newest) {
  const weekAgoMs = Date.parse(contents.now) - WEEK_MS;
  // If the list of the newest records is missing or too short, a record that it lacks is new by its own date.
  const knowsWeek = newest && newest.sinceMs < weekAgoMs;
  /** @param {Line} line */
  const isNew = (line) => ownRecords(line).some((record) => {
    const added = newest?.records.get(record)?.time;
    return added ? Date.parse(added) > weekAgoMs : !knowsWeek && line.at > weekAgoMs;
  });
  const all = [...new Set([...FIRST, ...PLAIN_ORDER])].flatMap((id) => {
    const lines = plainSection(contents, id).lines.filter((line) => isNew(line) && !line.isDenial).sort(newestDayFirst);
    /** @type {(line: Line, place: number) => unknown} */
    const rowKey = (line, place) => (id === 'notes' || isReport(line) ? place : id === 'results' && day(line.when));
    return [...grouped(lines, rowKey).values()].map((same) => ({ id, lines: same }));
  }).sort((a, b) => newestDayFirst(a.lines[0], b.lines[0]));
  // The daily results of a stay must not push its letter out.
  const letter = all.find(({ id }) => id === 'notes');
  const shown = [...new Set(letter ? [letter, ...all] : all)].slice(0, ROWS_MAX);
  return all.filter((each) => shown.includes(each));
}

/** @type {(line: Line) => boolean} */
const isReport = (line) => line.isProse;

/** @type {(a: Line, b: Line) => number} */
const newestDayFirst = (a, b) => (day(a.when) === day(b.when) ? 0 : (instant(b.when) || 0) - (instant(a.when) || 0));

/**
 * @param {Contents} contents
 * @param {News} news
 */
function newsRow(contents, { id, lines }) {
  const [first] = lines;
  const title = resultTitle(first);
  const row = {
    badge: iconBadge(isReport(first) ? 'folder' : ICONS[id]),
    title: lines.length > 1 ? words('own.andMore', { title, count: lines.length - 1 }) : title,
    end: briefDay(first.when),
  };
  if (id === 'notes') return buttonRow(() => openLine(contents, first), withHiddenMark(contents, first, row));
  return pageLink(id === 'results' && lines.length === 1 ? resultAddress(contents.section(id).lines, first) : id, row);
}

/**
 * @param {Contents} contents
 * @param {Newest | undefined} newest
 */
export const newsCard = (contents, newest) =>
  card(newsIn(contents, newest).map((news) => html`<li>${newsRow(contents, news)}</li>`), { heading: words('own.new'), group: 'new' });
