// A patient's accesses from both sources, loaded by days: the proved trail, and the node's list of everything else.
//
// `trail` has the ledger's lines of this chart, proved in the browser (checked.js). `looks` has what the node lists
// (looks.js). Without a proof, as before protocol version 3, `trail` is empty and `looks` has all lines.
// Each source is loaded from the newest line backwards, and `since` says how far it has come.
import { withoutLoggedRefusals, withSameReads } from '../../js/looks.js';
import { nowS } from '../../js/node.js';
import { Looks } from '../looks.js';
import { hasRead } from '../names.js';
import { check, unprovedLine } from '../checked.js';
import { provedMatches } from './matched_trails.js';
import { cameOf, dayOf, isOwn, newestFirst } from './visits.js';

/** @typedef {import('./visits.js').Line} Line */

const DAYS_AT_ONCE = 14;
const REQUESTS_AT_ONCE = 12;

export class AccessHistory {
  #here;

  /**
   * @param {any} here
   * @param {{ trail: any, looks: any, warning: unknown, matches?: Map<string, Line[]> }} sources `warning` says why the trail is not
   *   proved. `matches` has the proved lines of her other charts.
   */
  constructor(here, { trail, looks, warning, matches = new Map() }) {
    this.matches = matches;
    this.#here = here;
    this.trail = trail;
    this.looks = looks;
    this.warning = warning;
  }

  /**
   * Load the newest page of each source.
   * @param {any} here
   * @param {any} status
   */
  static async open(here, status) {
    /** @param {string} trails */
    const load = (trails) => new Looks(here, status, trails).load();
    /** @type {any[]} */
    const [checked, linked] = status.protocol.version >= 3 ? await Promise.all([check(here, status), load('linked')]) : [{}];
    if (checked.list) {
      return new AccessHistory(here, { trail: checked.list, looks: linked, warning: null, matches: await provedMatches(here, linked.patients) });
    }
    /** @param {boolean} isOpen */
    const note = (isOpen) => unprovedLine(here, status, isOpen);
    const trail = { lines: [], since: '', hasOlder: false, note, cases: (/** @type {Line[]} */ listed) => listed, others: () => null };
    // A delegate from whom something is hidden gets no proof. That is no fault of the hospital.
    return new AccessHistory(here, { trail, looks: await load('all'), warning: linked?.isWithheld ? null : checked.warning });
  }

  get hasOlder() { return this.trail.hasOlder || this.looks.hasOlder; }

  get hasUnprovedCharts() { return this.looks.patients.length > 1 + this.matches.size; }

  /** Both sources are loaded from this time on. */
  get #sinceMs() { return Math.max(...[this.trail.since, this.looks.since].map((since) => (since ? Date.parse(since) : -Infinity))); }

  /** @param {number} fromMs */
  #from(fromMs) {
    const listed = /** @type {Line[]} */ (this.looks.lines).filter(({ origin, patient }) => origin !== 'ledger' || !this.matches.has(String(patient)));
    // What she reads in another chart is in the trails of both.
    const proved = /** @type {Line[]} */ (this.trail.lines).filter(({ patient }) => !this.matches.has(String(patient)));
    return /** @type {Line[]} */ ([proved, listed, ...this.matches.values()].flat()).filter(({ time }) => Date.parse(time) >= fromMs).sort(newestFirst);
  }

  /** The lines of the days that are wholly loaded. */
  get #wholeDays() { return this.#from(this.hasOlder ? dayOf(this.#sinceMs, 1) : -Infinity); }

  /** The lines to show, the newest first. They end in the middle of a day only if there would be nothing else to show. */
  get lines() {
    const whole = this.#wholeDays;
    return this.#ofOthers(whole).length ? whole : this.#from(this.#sinceMs);
  }

  /** @param {Line} line */
  isOwn(line) { return isOwn(this.#here, this.looks.patients, line); }

  /**
   * The lines that get a card. A patient's trail also has what they have read for somebody else.
   * @param {Line[]} lines
   */
  #aboutPatient(lines) { return lines.filter((line) => this.looks.patients.includes(line.patient) && cameOf(line, this.#here.patient)); }

  /** @param {Line[]} lines */
  #ofOthers(lines) { return this.#aboutPatient(lines).filter((line) => !this.isOwn(line)); }

  /**
   * The accesses to show. A reading that a hospital's system has logged too has `same`.
   * @param {Line[]} emergencies those that the page shows by themselves
   * @returns {Line[]}
   */
  accessesBeside(emergencies) {
    const { names } = this.#here;
    // Attack: a hospital lists the emergency of her other chart under another name or day. Then the proved line stays.
    const isShown = (/** @type {Line} */ { actor, time }) => emergencies.some((each) => each.practitioner === actor && Date.parse(each.time) === Date.parse(time));
    const lines = this.#aboutPatient(this.lines).filter((line) => cameOf(line, this.#here.patient) !== 'opened' || !isShown(line));
    const nameOf = (/** @type {string} */ did) => !names.isUnnamed(did) && names.person(did).name;
    return withSameReads(withoutLoggedRefusals(lines, nameOf), lines.filter(({ state }) => hasRead({ state })), nameOf);
  }

  /** Load the next page of the source that ends first. */
  loadPage() { return this.trail.since > this.looks.since ? this.trail.loadOlder() : this.looks.load(); }

  /**
   * Load two more weeks, however many lines they have, and go on until somebody new is among them.
   * @param {boolean} isFirst whether these are the two weeks up to today
   */
  async loadDays(isFirst) {
    if (!this.hasOlder) return;
    const untilMs = dayOf(isFirst ? nowS() * 1000 : this.#sinceMs, 1 - DAYS_AT_ONCE);
    const shown = isFirst ? 0 : this.#ofOthers(this.#wholeDays).length;
    const isEnough = () => this.#sinceMs < untilMs && this.#ofOthers(this.#wholeDays).length > shown;
    for (let asked = 0; asked < REQUESTS_AT_ONCE && this.hasOlder && !isEnough(); asked += 1) await this.loadPage();
  }
}
