// A patient's own records.
import { words } from '../words/words.js';
import { Chart } from './chart/chart.js';
import { arrivingRecords, overviewOf } from './gaps.js';
import { ownImplants } from './my_implants.js';
import { RecordFile } from './record_list.js';
import { doing, h, nothing } from './view.js';

/** Why a patient's own records are opened: by the patient, or by who acts for them. A permit covers one chart. */
export const ownPurpose = ({ me, patient }) => async (batch) => [...new Set(batch.map(({ chart }) => chart))]
  .map((did) => [batch.filter(({ chart }) => chart === did), patient === me.did ? 'PATRQT' : 'FAMRQT', null]);

export async function show(here) {
  const { names, patient } = here;
  const [overview] = await Promise.all([overviewOf(here, patient), names.lookPatients([patient])]);
  return [
    h('div', { class: 'row spread' }, h('h1', {}, words('page.records')),
      h('a', { class: 'button no-print', id: 'download', href: '#take' }, words('records.download'))),
    names.hasPatient(patient) && h('p', { id: 'whose', 'data-on-each-sheet': true }, names.patient(patient)),
    ...arrivingRecords(here, patient, overview, (current) => records(here, current)),
    ownImplants(here),
  ];
}

function records(here, overview) {
  const { patient } = here;
  const { custodians: keepers, has_copies: hasCopies } = overview;
  if (!keepers.length) return [!overview.incomplete && nothing(words('records.none'))];
  const file = new RecordFile(here, patient, ownPurpose(here), overview);
  const chart = file.kinds.length > 0 && new Chart(file, { isPlain: true });
  // The tab and the link on Home ask for the summary.
  if (chart && here.argument === 'summary') chart.open();
  else if (chart) chart.resume();
  if (chart) chart.loadRecalls();
  const wrong = doing(async () => {
    const { askAnything, prepare } = await import('./request_forms.js');
    await prepare();
    askAnything(here, 'correction');
  });
  return [chart && chart.place,
    h('div', { class: 'row' },
      hasCopies && h('a', { class: 'button', href: '#copies' }, words('page.copies')),
      h('button', { class: 'plain', id: 'wrong-or-missing', onclick: wrong }, words('records.wrong')))];
}
