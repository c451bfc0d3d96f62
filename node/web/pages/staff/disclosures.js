// To whom a patient's records were disclosed: a list to print and hand out.
import { ask, get, getAccesses, getAll } from '../../js/node.js';
import { hasWords, time, words } from '../../words/words.js';
import { counted, hasRead, together } from '../names.js';
import { h, nothing } from '../view.js';
import { named } from './case_words.js';
import { show as showSearch } from './complaints.js';
import { heading } from './officer.js';
import { blockLink, table, when } from './table.js';

const TITLES = ['disclosures.when', 'disclosures.who', 'disclosures.what', 'disclosures.why', 'officer.block'];

export async function show(here) {
  // The page Patients finds the patient, and links here.
  if (!here.argument) return showSearch(here);
  return [heading('disclosures', words('disclosures.lead')), await list(here, here.argument)];
}

async function list({ me, names }, patient) {
  const status = await get(me, '/v1/status');
  const { lines, isWhole } = await getAccesses(me, { patient, fold: false }, status);
  // The node says in each answer about a patient whether it has limited it to this hospital.
  const onlyFor = (await ask(me, 'GET', `/v1/care-teams?${new URLSearchParams({ patient })}`)).headers.get('caretrace-only-for');
  const span = h('p', { class: 'soft' }, words('disclosures.scope', { time: time(status.time_ms) }), !isWhole && ` ${words('seen.newer')}`,
    onlyFor && h('strong', {}, ` ${words('disclosures.onlyOurs')}`));
  names.learn(lines);
  await names.lookPatients([patient], me);
  const from = status.history_from ? { after: status.history_from + 1 } : {};
  const trail = await getAll(me, `/v1/audit/patients/${patient}`, from, 'entries', 'after');
  // Another hospital has such a copy for treatment, as the patient permitted.
  const copies = trail.filter((line) => line.action === 'hold-record' && line.outcome === 'ok').map((line) => ({ ...line, purpose: 'TREAT' }));
  const exports = trail.filter((line) => line.action === 'pull-cohort' && line.detail === 'export').map((line) => ({ ...line, purpose: 'HRESCH' }));
  names.learn(exports);
  const read = [...lines.filter((line) => line.action === 'read' && hasRead(line) && line.actor !== patient), ...copies, ...exports]
    .sort((a, b) => (a.time < b.time ? -1 : 1));
  if (!read.length) return h('div', { class: 'part stack' }, nothing(words('disclosures.none')), span);
  const cells = (same) => {
    const [line] = same;
    const { name, about } = names.person(line.actor);
    const known = `purpose.${line.purpose}`;
    const why = line.emergency ? words('seen.inEmergency') : hasWords(known) ? words(known) : line.purpose;
    const what = line.action === 'read' ? counted(same) : line.action === 'pull-cohort' ? words('disclosures.export') : words('disclosures.copy', { what: counted(same) });
    return { cells: [when(line.time), named(name, about), what, why, blockLink(line.height)] };
  };
  return h('section', { class: 'part stack' }, h('h2', {}, names.patient(patient)), span,
    table(TITLES.map((title) => words(title)), together(read, (line) => [line.actor, line.action, line.purpose, line.emergency]).map(cells)),
    h('p', { class: 'row' }, h('button', { onclick: () => print() }, words('disclosures.print'))));
}
