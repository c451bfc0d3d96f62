// A nurse or a pharmacist records which patient gets a device.
import { parseDid } from '../../js/bytes.js';
import { get, post } from '../../js/node.js';
import { listen } from '../../js/wedge.js';
import { hasWords, words } from '../../words/words.js';
import { plainField } from '../search.js';
import { html, omitted, render } from '../template.js';
import { doing, h, say } from '../view.js';
import { framed, trying } from './frame.js';
import { productName, why } from './goods.js';
import { recipientSearch } from './recipient.js';
import { camera, scannerSetup } from './scanners.js';
import { packFacts, verdictBox } from './verdict.js';

/**
 * @typedef {import('./goods.js').Here} Here
 * @typedef {{ gtin: string, lot: string | null, serial: string | null, expiry: string | null }} Label
 * @typedef {Label & { answer: string, product: import('./goods.js').Product | null, wards: string[] }} Device
 * @typedef {{ device: Device, patient: string }} Entry
 * @typedef {object} State
 * @property {Device | null} device
 * @property {string | null} patient
 * @property {string} sentence shown while there is no device
 * @property {string} colour of that sentence
 * @property {Entry[]} recorded the newest first
 * @property {Device[]} scanned and not recorded
 * @property {string | null} ward that the last device without a serial number was taken from
 * @typedef {{ here: Here, state: State, update: (changes: Partial<State>) => void }} Page
 */

const USABLE = ['genuine', 'not-covered'];
const UNCERTAIN = ['implanted', 'cannot-say', 'serial-needed', 'partly-recalled', 'arriving', 'packed'];

/** @param {Device} device */
const labelOf = ({ gtin, lot, serial, expiry }) => ({ gtin, lot, serial, expiry });

/**
 * @param {Device[]} devices
 * @param {Device} device
 */
const without = (devices, { gtin, lot, serial }) => devices.filter((each) => each.gtin !== gtin || each.lot !== lot || each.serial !== serial);

/** @param {Device} device */
const serialOrLot = ({ serial, lot }) => serial ?? words('goods.ofLot', { lot });

/** @param {string} answer */
function colourOf(answer) {
  if (USABLE.includes(answer)) return answer === 'genuine' ? 'green' : '';
  return UNCERTAIN.includes(answer) ? 'amber' : 'red';
}

/** @param {State} state */
function verdict({ device, sentence, colour }) {
  if (!device) return verdictBox(colour, sentence);
  const { answer, serial } = device;
  const keys = [`implant.${answer}`, ...(serial ? [] : [`counter.lot.${answer}`]), `counter.${answer}`];
  return verdictBox(colourOf(answer), words(keys.find(hasWords)), packFacts(device, 0));
}

/**
 * @param {Device} device
 * @param {string | null} lastWard
 */
function source({ serial, wards }, lastWard) {
  if (!wards.length) return omitted;
  if (serial) return html`<p class="soft">${words('implant.issuedTo', { ward: wards[0] })}</p>`;
  // A wrong guess among several wards could leave one of them out of a recall.
  const likely = wards.length === 1 ? wards[0] : lastWard;
  return html`
    <label class="field">${words('implant.from')}
      <select name="ward" required>
        <option value="" hidden></option>
        ${wards.map((ward) => html`<option value=${ward} ?selected=${ward === likely}>${ward}</option>`)}
        <option value="">${words('implant.fromStock')}</option>
      </select>
    </label>`;
}

/** @param {Page} page */
function recordForm({ here, state, update }) {
  const { device, patient } = state;
  if (!patient) return html`<p class="soft" id="no-recipient">${words('implant.choosePatient')}</p>`;
  const whose = html`<p id="recipient"><strong>${words('implant.for', { who: here.names.patient(patient) })}</strong></p>`;
  if (!device) return whose;
  const corrects = device.answer === 'implanted';
  const past = !corrects && !USABLE.includes(device.answer);
  const record = trying(async (/** @type {HTMLFormElement} */ form) => {
    const ward = String(new FormData(form).get('ward') ?? '') || null;
    await post(here.me, '/v1/counter/implants', { ...labelOf(device), patient, past, corrects, from_ward: ward });
    const others = state.recorded.filter((each) => !(corrects && each.device.gtin === device.gtin && each.device.serial === device.serial));
    update({ recorded: [{ device, patient }, ...others], scanned: without(state.scanned, device), ward: ward ?? state.ward });
    // The verdict on a later scan stays.
    if (state.device === device) update({ device: null, colour: '', sentence: words('implant.done') });
  });
  const action = (corrects && 'implant.correct') || (past ? 'implant.recordPast' : 'implant.record');
  return html`
    <form class="stack" @submit=${record}>
      ${whose}${source(device, state.ward)}
      <p><button id="record" class=${corrects || past ? '' : 'main'}>${words(action)}</button></p>
    </form>`;
}

/**
 * The devices that a later scan has replaced. Only the last scan is recorded.
 * @param {State} state
 */
function unrecordedList({ scanned, device }) {
  const skipped = scanned.filter((each) => each !== device);
  if (!skipped.length) return omitted;
  return html`
    <section class="card alarm" id="unrecorded">
      <h2>${words('implant.unrecorded')}</h2>
      <ul class="lines">${skipped.map((each) => html`<li><div>${productName(each)} <small>${serialOrLot(each)}</small></div></li>`)}</ul>
      <p>${words('implant.scanAgain')}</p>
    </section>`;
}

/** @param {Page} page */
function recordedList({ here, state, update }) {
  /** @param {Entry} entry */
  function line(entry) {
    const { device, patient } = entry;
    const undo = trying(async () => {
      await post(here.me, '/v1/counter/implants/undo', { ...labelOf(device), patient });
      update({ recorded: state.recorded.filter((each) => each !== entry), device: null, colour: '', sentence: words('implant.undone') });
    });
    return html`
      <li>
        <div>${productName(device)}<small><b>${serialOrLot(device)}</b> ${here.names.patient(patient)}</small></div>
        <button class="undo" @click=${undo}>${words('counter.undo')}</button>
      </li>`;
  }
  if (!state.recorded.length) return omitted;
  return html`
    <section class="card">
      <h2>${words('implant.recorded')}</h2>
      <ol id="packs" class="lines">${state.recorded.map(line)}</ol>
      <p class="soft" id="not-in-chart">${words('implant.notInChart')}</p>
    </section>`;
}

/**
 * Return a function that takes a device's label or a patient's code. Only the last device gets a verdict.
 * @param {Page} page
 */
function scanner({ here, state, update }) {
  let scans = 0;
  /** @param {string} did */
  function choose(did) {
    update({ patient: null }); // If this code is damaged, the device must not go to the previous patient.
    parseDid(did);
    update({ patient: did });
    here.names.lookPatients([did]).then(() => update({}), () => update({}));
  }
  return async (/** @type {{ text: string, lot?: string, serial?: string }} */ query) => {
    const isPatient = query.text.trim().startsWith('did:key:');
    const turn = isPatient ? scans : scans += 1;
    say('');
    try {
      if (isPatient) {
        choose(query.text.trim());
        return;
      }
      update({ device: null, colour: '', sentence: words('counter.checking') });
      const device = await get(here.me, '/v1/counter/device', query);
      if (device.answer !== 'implanted') update({ scanned: [...without(state.scanned, device), device] });
      if (turn === scans) update({ device });
    } catch (/** @type {any} */ error) {
      const sentence = /^(scan|gs1)\./.test(error.code) ? words('implant.unreadable') : why(error);
      if (turn === scans) update({ device: null, colour: 'amber', sentence });
    }
  };
}

/** @param {(query: any) => Promise<void>} check */
const typedLabel = (check) => html`
  <details id="typed">
    <summary>${words('implant.type')}</summary>
    <form class="stack" @submit=${doing((/** @type {HTMLFormElement} */ form) => check(Object.fromEntries(new FormData(form))))}>
      ${plainField('text', words('implant.number'), { required: true })}
      ${plainField('lot', words('goods.lot'))}
      ${plainField('serial', words('goods.serial'))}
      <p><button>${words('implant.check')}</button></p>
    </form>
  </details>`;

/** @param {Here} here */
export async function show(here) {
  const field = h('input', { id: 'scan', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  const answer = h('div');
  const list = h('div');
  const ready = { device: null, patient: null, scanned: [], colour: '', sentence: words('implant.ready') };
  /** @type {Page} */
  const page = {
    here,
    state: { ...ready, recorded: [], ward: null },
    update(changes) {
      Object.assign(page.state, changes);
      render(html`${verdict(page.state)}${recordForm(page)}${unrecordedList(page.state)}`, answer);
      render(recordedList(page), list);
    },
  };
  const check = scanner(page);
  const tell = (/** @type {string} */ key, colour = '') => page.update({ device: null, colour, sentence: words(key) });
  page.update({});
  listen(field, {
    scanned: (/** @type {string} */ text, /** @type {boolean} */ sure) => (sure ? check({ text }) : tell('counter.scan.caps_lock', 'amber')),
    entered: () => answer.querySelector('#record.main')?.click(),
    cancelled: () => page.update(ready),
    taught: () => tell('counter.taught'),
  });
  const { video, button } = camera((text) => check({ text }));
  const chooser = { scanned: (/** @type {{ text: string }} */ { text }) => check({ text }), removePatient: () => page.update({ patient: null }) };
  return framed('implant', html`
    <div class="counter">
      <div>
        <div class="scan"><label class="field">${words('implant.field')}${field}</label>${button}</div>
        ${video}${answer}
      </div>
      <div>${recipientSearch(here, chooser, () => field.focus({ preventScroll: true }))}${list}${typedLabel(check)}${await scannerSetup()}</div>
    </div>`);
}
