// A patient's own records: an overview, and a page behind each of its rows. records/pages.js names them.
//
// The address has the page, so "Back" works. All of these pages draw one chart, so a tap waits for nothing.
// The chart is listed again when she comes from elsewhere, or asks for the page at which she is.
import { Chart } from './chart/chart.js';
import { arrivingRecords, overviewOf } from './gaps.js';
import { fetchImplants } from './my_implants.js';
import { RecordFile } from './record_list.js';
import { incompleteNote } from './records/for_another.js';
import { fetchHidden, HiddenMarks } from './records/hidden_marks.js';
import { fetchNewest } from './records/news.js';
import { headOf, pageOf } from './records/pages.js';
import { omitted, render } from './template.js';
import { h } from './view.js';

/** @typedef {import('./records/pages.js').View} View */

/**
 * Why a patient's own records are opened: by the patient, or by who acts for them. A permit covers one chart.
 * PATRQT and FAMRQT are HL7's codes for a request by the patient, and by family. The null means no emergency.
 * @type {(here: any) => (batch: { chart?: string }[]) => Promise<unknown[]>}
 */
export const ownPurpose = ({ me, patient }) => async (batch) => [...new Set(batch.map(({ chart }) => chart))]
  .map((did) => [batch.filter(({ chart }) => chart === did), patient === me.did ? 'PATRQT' : 'FAMRQT', null]);

/** @type {WeakMap<object, OwnRecords>} For the records that somebody has opened: what was shown last. */
const lastShown = new WeakMap();

/** @param {any} here */
export async function show(here) {
  const { names, patient, opened } = here;
  const last = lastShown.get(opened);
  if (last?.leadsTo(here)) return last.turnTo(here);
  const [overview] = await Promise.all([overviewOf(here, patient), names.lookPatients([patient])]);
  const records = new OwnRecords(here, overview);
  lastShown.set(opened, records);
  return records.place;
}

class OwnRecords {
  place = h('div', { id: 'own-records' });
  #head = h('div');
  /** `here` at the present address. Its `go` and `show` work only there. */
  #at;
  #patient;
  /** @type {View} */
  #view;
  /** @type {Chart | undefined} */
  #chart;

  /**
   * @param {any} here
   * @param {import('./gaps.js').Overview} first
   */
  constructor(here, first) {
    this.#at = here;
    this.#patient = here.patient;
    // A `here` that outlasts a change of address, for the parts that are made only once.
    const lasting = Object.create(here, {
      go: { value: (/** @type {string[]} */ ...to) => this.#at.go(...to) },
      show: { value: () => this.#at.show() },
    });
    this.#view = {
      address: here.argument,
      query: '',
      years: Infinity,
      update: (changes) => {
        Object.assign(this.#view, changes);
        this.#chart?.redraw();
      },
      loadImplants: () => fetchImplants(lasting).catch(() => null).then((implants) => this.#view.update({ implants })),
    };
    const whose = here.names.hasPatient(here.patient) && h('p', { id: 'whose', 'data-on-each-sheet': true }, here.names.patient(here.patient));
    this.place.append(this.#head, whose || '', incompleteNote(here) || '',
      ...arrivingRecords(lasting, here.patient, first, (overview) => [this.#open(lasting, overview)]));
    this.#view.loadImplants();
    fetchHidden(lasting).catch(() => null).then((access) => this.#view.update({ access }));
  }

  /**
   * Whether she has gone from one of these pages to another.
   * @param {any} here
   */
  leadsTo({ patient, argument }) {
    return this.place.isConnected && patient === this.#patient && argument !== this.#view.address && this.#chart?.isStarted;
  }

  /** @param {any} here */
  turnTo(here) {
    this.#at = here;
    this.#view.update({ address: here.argument });
    return this.place;
  }

  /**
   * @param {any} here
   * @param {any} overview
   */
  #open(here, overview) {
    const file = new RecordFile(here, this.#patient, ownPurpose(here), overview);
    const chart = new Chart(file, { drawPlain: (contents, parts) => {
      // A chart that more records have replaced may still be reading.
      if (this.#view.file !== file) return omitted;
      const { access, newest } = this.#view;
      Object.assign(file, { hiddenMarks: access && new HiddenMarks(contents, access, newest) });
      const page = pageOf(contents, this.#view, parts);
      this.place.dataset.shown = this.#view.address;
      render(headOf(page), this.#head);
      return [parts.notices, page.body, parts.progress];
    } });
    this.#chart = chart;
    this.#view.update({ file });
    // Each read is a line in her trail, and the list of all records needs none.
    if (this.#view.address) chart.open();
    else chart.resume();
    chart.loadRecalls();
    // Without this list, a record is new by its own date.
    fetchNewest(here.me, overview.charts ?? [this.#patient]).catch(() => undefined).then((newest) => this.#view.update({ newest }));
    return chart.place;
  }
}
