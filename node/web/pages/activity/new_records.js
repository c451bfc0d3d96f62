// What hospitals have added this week, on Home: a row each for letters, results and scans. Other records mostly come with a letter.
// Others may see a phone's first screen. So a sensitive record is named only by its kind, and so is each record while she
// hides any: only a hospital knows which further records repeat a hidden one.
import { get, nowS } from '../../js/node.js';
import { words } from '../../words/words.js';
import { WEEK_MS } from '../checked.js';
import { isStanding, shownKindsOf } from '../names.js';
import { iconBadge, linkRow, rowList } from '../rows.js';
import { briefKinds } from './cards.js';
import { newestFirst } from './visits.js';

/** @typedef {import('./visits.js').Line} Line */

const RECORDS_ASKED = 50;
// A letter is older than the many records that are made from it. So a busy week gets a second, longer page.
const RECORDS_OF_BUSY_WEEK = 150;
const TITLES_SHOWN = 2;
// A record is in the first that has its kind. So many are `opened` for their titles: a letter or a scan may be large,
// and a converted letter is two records.
const GROUPS = [
  { page: 'notes', icon: 'mail', kind: 'document', opened: 6 },
  { page: 'results', icon: 'study', kind: 'laboratory', opened: RECORDS_ASKED },
  { page: 'results', icon: 'folder', kind: 'imaging', opened: 0 },
];
const REST = { page: 'summary', icon: 'folder', opened: 0 };

/** @param {Line} record */
const groupOf = (record) => GROUPS.find(({ kind }) => shownKindsOf(record).includes(kind));

/** @param {any} provision Whether it is about some records, and not only about people or purposes. */
const selectsRecords = ({ records, categories, tags, days }) => [records, categories, tags].flat().length > 0 || Boolean(days.start || days.end);

/** @param {{ opened: number, records: Line[] }} group A result that waits for a clinician would be refused at each visit. */
const toOpen = ({ opened, records }) => records.filter((record) => !record.waits_until).slice(0, opened);

/**
 * The ledger says this, so no record is opened.
 * @param {any} here
 * @param {string[]} charts
 * @returns {Promise<Line[]>}
 */
export async function fetchAdded({ me }, charts) {
  const isOfWeek = (/** @type {Line} */ { time }) => Date.parse(time) > nowS() * 1000 - WEEK_MS;
  /** @type {(patient: string) => Promise<Line[]>} */
  async function newestOf(patient) {
    const { records, next } = await get(me, '/v1/records', { patient, limit: RECORDS_ASKED });
    if (!next || !records.every(isOfWeek)) return records;
    return [...records, ...(await get(me, '/v1/records', { patient, limit: RECORDS_OF_BUSY_WEEK, before: next })).records];
  }
  return (await Promise.all(charts.map(newestOf))).flat().sort(newestFirst)
    .filter((record) => isOfWeek(record) && !record.erasure && !record.entered_in_error)
    .filter(({ record, newest = record }) => newest === record);
}

/**
 * @param {{ page: string, icon: string, opened: number, records: Line[] }} group
 * @param {string[]} titles
 * @param {number} count how many of its records were opened for them
 */
function groupRow({ page, icon, records }, titles = [], count = 0) {
  const kinds = briefKinds(records, 2);
  const what = titles.slice(0, TITLES_SHOWN).join(', ');
  const named = what && (titles.length > TITLES_SHOWN || records.length > count) ? words('activity.andMore', { what }) : what;
  return linkRow({ href: `#records/${page}` }, { badge: iconBadge(icon), title: named || kinds[0].toUpperCase() + kinds.slice(1) });
}

/**
 * The rows say the kinds at once, and the titles when those are read. A delegate's read would be in her Activity, so he gets the kinds.
 * @param {any} here
 * @param {Line[]} added
 * @param {import('../../js/account.js').Rule[] | null} rules her consents and exclusions; null if they are not all known
 */
export function newRecords(here, added, rules) {
  const mayName = here.patient === here.me.did && rules?.every((rule) => !(rule.kind === 'exclusion' && isStanding(rule) && selectsRecords(rule.provision)));
  const found = GROUPS.map((group) => ({ ...group, records: added.filter((record) => groupOf(record) === group) })).filter(({ records }) => records.length);
  const groups = found.length ? found : [{ ...REST, records: added }];
  const rows = groups.map((group) => groupRow(group));
  const list = rowList(rows, { id: 'new', heading: words('home.new') });
  async function addTitles() {
    // She may sign out, or turn to her child's pages, meanwhile.
    const { me, patient, names, hospitals, opened } = here;
    const { titlesOf, withoutSensitive } = await import('../records/new_names.js');
    const reader = { me, patient, names, hospitals, opened, network: await here.verify() };
    const ordinary = await withoutSensitive(reader, groups.map(toOpen));
    const titles = await titlesOf(reader, ordinary);
    for (const [place, group] of groups.entries()) rows[place].replaceChildren(...groupRow(group, titles[place], ordinary[place].length).childNodes);
  }
  if (list && mayName && groups.flatMap(toOpen).length) {
    list.dataset.naming = '';
    // After a failure the kinds stay, and Records says what is wrong.
    addTitles().catch(() => null).finally(() => delete list.dataset.naming);
  }
  return list;
}
