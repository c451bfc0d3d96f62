// Names a patient's new letters and results on Home. Titles are encrypted, so this reads the records.
import { labelsByTag } from '../../js/labels.js';
import { loadMoreWords, loadWordsOf } from '../../words/words.js';
import { ownPurpose } from '../my_records.js';
import { categoriesOf } from '../names.js';
import { describeRecord } from '../record_description.js';
import { openRecords } from '../record_list.js';
import { unique } from '../summary/entries.js';
import { h } from '../view.js';

// Most letters say that their confidentiality is normal, which is a label too.
const ORDINARY = ['U', 'L', 'M', 'N'];

/**
 * The groups without their genetic and labelled records. A tag that her hospital does not explain counts as sensitive.
 * @param {any} reader
 * @param {any[][]} groups as the ledger lists them
 * @returns {Promise<any[][]>}
 */
export async function withoutSensitive({ me, network }, groups) {
  const charts = unique(groups.flat().filter(({ tags }) => tags.length).map(({ patient }) => patient));
  const known = await Promise.all(charts.map((/** @type {string} */ patient) => labelsByTag({ me, network, patient }).catch(() => [])));
  const labels = new Map(known.flatMap((ofChart) => [...ofChart]));
  const isOrdinary = (/** @type {any} */ record) => !categoriesOf(record).includes('genetics')
    && record.tags.every((/** @type {string} */ tag) => ORDINARY.includes(labels.get(tag) ?? ''));
  return groups.map((records) => records.filter(isOrdinary));
}

/**
 * The titles in each group of records, the latest by its own date first. A record that cannot be opened has none.
 * @param {any} reader
 * @param {any[][]} groups as the ledger lists them
 * @returns {Promise<string[][]>}
 */
export async function titlesOf(reader, groups) {
  await Promise.all([loadMoreWords(), loadWordsOf('chart')]);
  const newest = groups.map((records) => records.map((record) => ({ ...record, chart: record.patient })));
  await openRecords(reader, newest.flat(), ownPurpose(reader), h('div'));
  return newest.map((records) => unique(records.filter(({ record }) => reader.opened.has(record))
    .map((record) => describeRecord(reader, record))
    .filter(({ isNamed }) => isNamed)
    .sort((a, b) => (Date.parse(b.moment) || 0) - (Date.parse(a.moment) || 0))
    .map(({ title }) => title)));
}
