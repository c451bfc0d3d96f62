// Who read what: the privacy officer's one page for the accesses of a patient, of an employee, or of the last days.
import { words } from '../../words/words.js';
import { html } from '../template.js';
import { choice, doing, h } from '../view.js';
import { findPatient } from './complaints.js';
import { field, heading, showIn } from './officer.js';
import { employeeList } from './people.js';
import { recentReadings } from './readings.js';

const DAYS = [7, 30, 365];

/** @param {any} here whose `argument` is a patient, or the number of a complaint */
export async function show(here) {
  const place = h('div', { id: 'found' });
  const employee = employeeList(here);
  /** An empty part for one answer. An earlier answer that comes late cannot replace it. */
  function nextPart() {
    const part = h('div');
    place.replaceChildren(part);
    return part;
  }
  // The officer chooses: a search among both would tell which employees are patients too.
  const find = doing(async (/** @type {any} */ { elements: { among, text, born, line } }) => {
    const part = nextPart();
    if (among.value === 'patient') await findPatient(here, part, text.value, born.value, line.value);
    else showIn(part, await employee(text.value));
  });
  const showDays = (/** @type {number} */ days) => doing(async () => showIn(nextPart(), await recentReadings(here, days)));
  if (here.argument) await findPatient(here, nextPart(), here.argument);
  return [heading('log', words('log.lead')), html`
    <form id="find" class="card stack" data-resume @submit=${find}>
      <fieldset class="among"><legend class="heard">${words('log.among')}</legend>
        ${choice('among', 'patient', words('log.patient'), null, true)}${choice('among', 'employee', words('log.employee'))}</fieldset>
      <div class="fields">
        ${field('text', html`<span class="of-patient">${words('complaints.text')}</span><span class="of-employee">${words('officer.who')}</span>`,
    { required: true, value: here.argument.startsWith('did:') ? '' : here.argument })}
        <div class="of-patient">${field('born', words('complaints.born'))}</div>
        <div class="of-patient">${field('line', words('complaints.line'))}</div>
        <p><button class="main">${words('officer.find')}</button></p>
      </div>
    </form>
    <p class="row no-print" id="recent"><span class="soft">${words('log.everybody')}</span>${DAYS.map((days) => html`
      <button class="plain" @click=${showDays(days)}>${words('readings.days', { count: days })}</button>`)}</p>`, place];
}
