// A patient's own records.
import { words } from '../words/words.js';
import { Chart } from './chart/chart.js';
import { RecordFile } from './record_list.js';
import { ask, h, lead, nothing } from './view.js';

/** Why a patient's own records are opened: by the patient, or by who acts for them. */
export const ownPurpose = ({ me, patient }) => async (batch) => [[batch, patient === me.did ? 'PATRQT' : 'FAMRQT', null]];

export async function show(here) {
  const { names, patient } = here;
  const [file] = await Promise.all([RecordFile.of(here, patient, ownPurpose(here)), names.lookPatients([patient])]);
  const { custodians: keepers, has_copies: hasCopies } = file.overview;
  const chart = file.kinds.length > 0 && new Chart(file, { isPlain: true });
  if (chart) chart.resume();
  const wrong = () => ask(words('records.wrongTitle'), keepers.map((member) => h('div', { class: 'tight' },
    h('p', {}, words('records.wrongHint', { hospital: names.hospital(member) })),
    h('p', {}, names.contact(member) ?? words('wrong.noContact')))));
  return [
    h('h1', {}, words('page.records')), names.hasPatient(patient) && h('p', { id: 'whose', 'data-on-each-sheet': true }, names.patient(patient)),
    lead(words('records.lead')), keepers.length === 0 && nothing(words('records.none')),
    h('div', { class: 'stack' }, chart && chart.place,
      keepers.length > 0 && h('div', { class: 'row' }, h('a', { class: 'button', href: '#take' }, words('page.take')),
        hasCopies && h('a', { class: 'button', href: '#copies' }, words('page.copies')),
        h('button', { class: 'plain', onclick: wrong }, words('records.wrong')))),
  ];
}
