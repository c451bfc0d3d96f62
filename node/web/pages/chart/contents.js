// What the chart knows of a patient's file at one moment: the summary of the opened records, and what it lacks.
import { entriesOf } from '../summary/contents.js';
import { finder } from '../summary/entries.js';
import { eventsOf } from '../summary/events.js';
import { summarise } from '../summary/summary.js';
import { searchIn } from '../summary/text_search.js';
import { rowsOf } from '../record_rows.js';

/** @typedef {import('../record_list.js').RecordFile & Record<string, any>} RecordFile */
/** @typedef {Record<string, any>} Line As `line` in summary/entries.js makes it. */
/**
 * @typedef {object} Section
 * @property {string} id
 * @property {Line[]} lines
 * @property {{ why: string, records: string[], named: { name: string, records: string[] }[] }[]} leftOut
 * @property {boolean} [isUnknown] It has no lines, which does not mean that there is nothing.
 */

const LETTERS = ['note', 'document'];

export class Contents {
  /** @type {import('../summary/contents.js').Entry[] | undefined} */
  #entries;
  /** @type {ReturnType<typeof searchIn<ReturnType<typeof rowsOf>[number]>> | undefined} */
  #search;

  /**
   * @param {RecordFile} file
   * @param {string} now
   * @param {boolean} isPlain Whether the reader is the patient, or acts for them.
   */
  constructor(file, now, isPlain) {
    this.file = file;
    this.now = now;
    this.isPlain = isPlain;
    /** @type {(import('../summary/contents.js').OpenRecord & { category: string })[]} */
    this.records = file.contents(file.opened);
    this.hospitals = [...new Set(this.records.map(({ hospital }) => hospital))];
    /** @type {{ warning: string, documents: { category: string }[], sections: Section[] }} */
    this.summary = summarise(this.records, now);
  }

  /**
   * @param {string} id
   * @returns {Section}
   */
  section(id) {
    return this.summary.sections.find((each) => each.id === id) ?? { id, lines: [], leftOut: [] };
  }

  /**
   * Count the records of some categories that are not open.
   * @param {string[]} categories
   */
  unopened(...categories) {
    const all = this.file.kinds.reduce((sum, { category, count }) => sum + (categories.includes(category) ? count : 0), 0);
    return Math.max(0, all - this.records.filter(({ category }) => categories.includes(category)).length);
  }

  /**
   * Count the bills and questionnaires of some categories that are not open. After a list has opened a part, it is at most so many.
   * @param {string[]} categories
   */
  paperwork(...categories) {
    return categories.reduce((sum, category) => sum + Math.min(this.file.paperwork.get(category) ?? 0, this.unopened(category)), 0);
  }

  /**
   * Count the open records of a category that the summary cannot read, such as a scanned allergy pass.
   * @param {string} category
   */
  unread(category) {
    return this.summary.documents.filter((each) => each.category === category).length;
  }

  /** How many letters and scans may say more than the summary, opened or not. */
  get letters() {
    return this.summary.documents.length + this.unopened(...LETTERS) - this.paperwork(...LETTERS);
  }

  get entries() {
    this.#entries ??= entriesOf(this.records, this.now);
    return this.#entries;
  }

  get events() {
    return eventsOf(this.entries);
  }

  get search() {
    this.#search ??= searchIn(rowsOf(this.entries, finder(this.entries), this.now));
    return this.#search;
  }
}
