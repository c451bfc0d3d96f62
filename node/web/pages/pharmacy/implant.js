// A nurse or a pharmacist records which patient gets a device, and sees and corrects her implants.
import { parseDid } from '../../js/bytes.js';
import { get, post } from '../../js/node.js';
import { listen } from '../../js/wedge.js';
import { hasWords, words } from '../../words/words.js';
import { plainField } from '../search.js';
import { html, omitted, render } from '../template.js';
import { doing, h, say } from '../view.js';
import { framed, trying } from './frame.js';
import { productName, why } from './goods.js';
import { implantList, unnamedList } from './implant_list.js';
import { askToMove, QUESTIONS } from './implant_questions.js';
import { identityOf, patientBar } from './patient_bar.js';
import { recipientSearch } from './recipient.js';
import { camera, scannerSetup } from './scanners.js';
import { reportButton } from './suspect_report.js';
import { mayBeBooked } from './till.js';
import { packFacts, verdictBox } from './verdict.js';

/**
 * @typedef {import('./goods.js').Here} Here
 * @typedef {{ gtin: string, lot: string | null, serial: string | null, expiry: string | null }} Label
 * @typedef {Label & { answer: string, product: import('./goods.js').Product | null, wards: string[] }} Device
 * @typedef {import('./implant_list.js').List} List
 * @typedef {object} State
 * @property {Device | null} device
 * @property {string | null} patient
 * @property {string} sentence shown while there is no device
 * @property {string} colour of that sentence
 * @property {List | null} list the patient's, once it has arrived
 * @property {List | null} unnamed the nurse's recent entries without a patient, if this patient may not be named
 * @property {string} listTrouble why it has not
 * @property {Device[]} scanned and not recorded
 * @property {string | null} ward that the last device without a serial number was taken from
 * @typedef {{ here: Here, state: State, update: (changes: Partial<State>) => void, listRequests: number }} Page
 */

const NO_PATIENT = { patient: null, list: null, unnamed: null, listTrouble: '' };
// The node's answers about a device. 'not-covered': its manufacturer is not in the network. 'implanted': its serial
// number is already recorded for a patient. An answer in neither list is shown in red.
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

/**
 * Fetch the chosen patient's implants. An answer that a later request has overtaken is dropped.
 * @param {Page} page
 */
async function loadList(page) {
  const { here, state, update } = page;
  const { patient } = state;
  const turn = page.listRequests += 1;
  const isLatest = () => turn === page.listRequests && patient === state.patient;
  if (!patient) return;
  try {
    /** @type {List} */
    const list = await get(here.me, '/v1/counter/implants', { patient });
    /** @type {List | null} */
    const unnamed = list.is_named ? null : await get(here.me, '/v1/counter/implants', {});
    if (isLatest()) update({ list, unnamed, listTrouble: '' });
    await lookStaff(here, list);
    update({});
  } catch (error) {
    if (isLatest()) update({ list: null, listTrouble: `${words('implant.listFailed')} ${why(error)}` });
  }
}

/**
 * @param {Here} here
 * @param {List} list
 */
const lookStaff = ({ names }, { entries }) => names.look(entries.flatMap((each) => [each.recorded_by, each.corrected_by]).filter(Boolean));

/**
 * The verdict on a device may be wrong after a correction, so it goes.
 * @param {Page} page
 */
const afterCorrection = (page) => () => {
  page.update({ device: null, colour: '', sentence: words('implant.corrected') });
  return loadList(page);
};

/**
 * Offer to move the entry of a scanned device to the chosen patient.
 * @param {Page} page
 * @param {Device} device
 * @param {string} patient
 */
function moveHere(page, { gtin, serial }, patient) {
  const { here, state } = page;
  const isHers = state.list?.entries.some((each) => each.status === 'implanted' && each.gtin === gtin && each.serial === serial);
  if (isHers) return html`<p id="already-hers">${words('implant.alreadyHers', { who: identityOf(here, patient).name })}</p>`;
  const open = trying(async () => {
    /** @type {List} */
    const found = await get(here.me, '/v1/counter/implants', { gtin, serial });
    const [entry] = found.entries;
    if (!entry) {
      say(words('implant.askRecorder'), true);
      return;
    }
    await Promise.all([lookStaff(here, found), here.names.lookPatients(found.patient ? [found.patient] : [])]);
    askToMove({ here, patient: found.patient, entry, onChanged: afterCorrection(page) }, patient, state.list?.is_named ?? true);
  });
  return html`<p><button id="move-here" aria-haspopup="dialog" @click=${open}>${words('implant.correct')}</button></p>`;
}

/** @param {Page} page */
function recordForm(page) {
  const { here, state, update } = page;
  const { device, patient, list } = state;
  if (!patient) return html`<p class="soft" id="no-recipient">${words('implant.choosePatient')}</p>`;
  // The list says whether a recall will name her, and the nurse must know that first.
  if (!device || !(list || state.listTrouble)) return omitted;
  if (device.answer === 'implanted') return moveHere(page, device, patient);
  // A device that must not be used can still be recorded as already implanted. Enter does not press that button.
  const past = !USABLE.includes(device.answer);
  const record = trying(async (/** @type {HTMLFormElement} */ form) => {
    const ward = String(new FormData(form).get('ward') ?? '') || null;
    try {
      await post(here.me, '/v1/counter/implants', { ...labelOf(device), patient, past, from_ward: ward });
      update({ scanned: without(state.scanned, device), ward: ward ?? state.ward });
      // The verdict on a later scan stays.
      if (state.device === device) update({ device: null, colour: '', sentence: words('implant.done') });
    } catch (/** @type {any} */ error) {
      if (!mayBeBooked(error)) throw error;
      say(words('implant.unsure'), true);
    }
    await loadList(page);
  });
  const action = past ? 'implant.recordPast' : 'implant.record';
  return html`
    <form class="stack" @submit=${record}>
      ${source(device, state.ward)}
      <p><button id="record" class=${past ? '' : 'main'}>${words(action, { who: identityOf(here, patient).name })}</button></p>
    </form>`;
}

/**
 * @param {Page} page
 * @param {string} patient
 * @param {() => void} leave
 */
function chosenPatient({ here, state }, patient, leave) {
  return html`
    ${patientBar(here, patient, html`<button id="another-patient" @click=${leave}>${words('implant.anotherPatient')}</button>`)}
    ${state.list && !state.list.is_named ? html`<p id="unnamed" class="card alarm" role="status">${words('implant.unnamed')}</p>` : omitted}`;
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
function listOf(page) {
  const { here, state: { patient, list, unnamed, listTrouble } } = page;
  if (!patient) return omitted;
  if (listTrouble) return html`<p class="card alarm">${listTrouble} <button @click=${() => loadList(page)}>${words('implant.loadAgain')}</button></p>`;
  if (!list) return html`<p class="soft">${words('counter.checking')}</p>`;
  /** @type {(whose: string | null) => import('./implant_list.js').Correct} */
  const correct = (whose) => (action, entry) => QUESTIONS[action]({ here, patient: whose, entry, onChanged: afterCorrection(page) });
  return html`${implantList(here, list, correct(patient))}${unnamed?.entries.length ? unnamedList(here, unnamed, correct(null)) : omitted}`;
}

/**
 * Return a function that takes a device's label or a patient's code. Only the last device gets a verdict.
 * @param {Page} page
 */
function scanner(page) {
  const { here, state, update } = page;
  let scans = 0;
  /** @param {string} did */
  function choose(did) {
    update(NO_PATIENT); // If this code is damaged, the device must not go to the previous patient.
    parseDid(did);
    update({ patient: did });
    loadList(page);
    here.names.lookPatients([did]).then(() => update({}), () => update({}));
  }
  return async (/** @type {{ text: string, lot?: string, serial?: string, expiry?: string }} */ query) => {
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

/**
 * The form is emptied once its device has a verdict, so that no lot stays for the next one.
 * @param {State} state
 * @param {(query: any) => Promise<void>} check
 */
function typedLabel(state, check) {
  const submit = doing(async (/** @type {HTMLFormElement} */ form) => {
    const { expiry, ...label } = Object.fromEntries(new FormData(form));
    // A label writes its expiry as YYMMDD.
    await check({ ...label, expiry: String(expiry).slice(2).replaceAll('-', '') });
    if (state.device) form.reset();
  });
  return html`
    <details id="typed">
      <summary>${words('implant.type')}</summary>
      <form class="stack" @submit=${submit}>
        ${plainField('text', words('implant.number'), { required: true })}
        ${plainField('lot', words('goods.lot'))}
        ${plainField('serial', words('goods.serial'))}
        <label class="field">${words('implant.expiry')}<input name="expiry" type="date" min="2000-01-01" max="2099-12-31"></label>
        <p><button>${words('implant.check')}</button></p>
      </form>
    </details>`;
}

/** @param {Here} here */
export async function show(here) {
  const field = h('input', { id: 'scan', autocomplete: 'off', autocapitalize: 'off', spellcheck: 'false' });
  const [head, answer, list] = [h('div'), h('div'), h('div')];
  const focus = () => field.focus({ preventScroll: true });
  const ready = { ...NO_PATIENT, device: null, scanned: [], colour: '', sentence: words('implant.ready') };
  /** @type {Page} */
  const page = {
    here,
    state: { ...ready, ward: null },
    listRequests: 0,
    update(changes) {
      const { patient, device } = Object.assign(page.state, changes);
      render(patient ? chosenPatient(page, patient, leave) : search, head);
      const report = device && colourOf(device.answer) === 'red' ? reportButton(here, device) : omitted;
      render(html`${verdict(page.state)}${report}${recordForm(page)}${unrecordedList(page.state)}`, answer);
      render(listOf(page), list);
    },
  };
  const check = scanner(page);
  const search = recipientSearch(here, { scanned: ({ text }) => check({ text }), removePatient: () => page.update(NO_PATIENT) }, focus);
  function leave() {
    page.update(ready);
    /** @type {HTMLFormElement | null} */ (document.querySelector('#typed form'))?.reset();
  }
  const tell = (/** @type {string} */ key, colour = '') => page.update({ device: null, colour, sentence: words(key) });
  page.update({});
  listen(field, {
    scanned: (/** @type {string} */ text, /** @type {boolean} */ sure) => (sure ? check({ text }) : tell('counter.scan.caps_lock', 'amber')),
    entered: () => answer.querySelector('#record.main')?.click(),
    cancelled: leave,
    taught: () => tell('counter.taught'),
  });
  const { video, button } = camera((text) => check({ text }));
  return framed('implant', html`
    ${head}
    <div class="counter implants">
      <div>
        <div class="scan"><label class="field">${words('implant.field')}${field}</label>${button}</div>
        ${video}${answer}${typedLabel(page.state, check)}${await scannerSetup()}
      </div>
      ${list}
    </div>`);
}
