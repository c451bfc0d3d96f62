// Whose data some people or programs have reached: the facts for the notice of a breach, to print and as a table.
import { mrnValue } from '../../js/mrn.js';
import { encodeSpreadsheet } from '../../js/spreadsheet.js';
import { number, stated, time, words } from '../../words/words.js';
import { doing, h, nothing, save } from '../view.js';
import { lacksOf } from './coverage.js';
import {
  accountForm, accountWords, askNode, cut, facts, field, heading, kindWords, patientWords, possibleExports, periodOf, printButton, scopeWords, showIn,
} from './officer.js';
import { table, when } from './table.js';

const COLUMNS = ['name', 'birth_date', 'address', 'numbers', 'did', 'first', 'last', 'accesses', 'kinds', 'acts', 'explained'];
const ROWS_MAX = 5000;

const cellsOf = (row) => ({
  ...row, numbers: [...new Set(row.numbers.map(mrnValue))], kinds: kindWords(row.kinds), explained: row.explained === null ? '' : words(`breach.column.${row.explained}`),
});
export const spreadsheet = (rows) =>
  encodeSpreadsheet([COLUMNS.map((name) => words(`breach.column.${name}`)), ...rows.map(cellsOf).map((row) => COLUMNS.map((name) => row[name]))]);

export function show(here) {
  const place = h('div', { id: 'found' });
  async function send(form, accounts) {
    place.replaceChildren();
    showIn(place, report(await askNode(here, 'breach', { accounts, ...periodOf(form), noticed_ms: new Date(form.elements.noticed.value).getTime() })));
  }
  const more = field('noticed', words('breach.noticed'), { type: 'datetime-local', required: true });
  const { parts, find } = accountForm(here, 'breach', { more, needsFrom: true, label: words('breach.show'), send });
  const search = h('form', { id: 'breach-find', class: 'card fields', 'data-resume': true, onsubmit: doing(({ elements }) => find(elements.who.value)) },
    field('who', words('officer.who'), { required: true, value: here.argument }), h('p', {}, h('button', {}, words('officer.find'))));
  return [heading('breach', words('breach.lead')), h('div', { class: 'stack' }, search, parts), place];
}

function report(found) {
  const { patients } = found;
  const lacks = found.coverage.flatMap((each) => lacksOf(each));
  const rows = patients.slice(0, ROWS_MAX).map((each) => ({ cells: [
    patientWords(each), when(each.first, () => [...new Set([each.first, each.last].map(stated))].join(' – ')),
    [kindWords(each.kinds), words('officer.accesses', { count: each.accesses }), each.explained && words('breach.explained')].filter(Boolean).join(' · '),
  ] }));
  return [
    h('p', { class: 'card alarm', id: 'deadline' }, h('strong', {}, words(found.is_overdue ? 'breach.overdue' : 'breach.due', { time: time(found.deadline) }))),
    lacks.length > 0 && h('p', { class: 'card', id: 'lacks' }, lacks.join(' ')),
    found.damaged_searches > 0 && h('p', { class: 'card alarm' }, words('breach.damaged', { total: number(found.damaged_searches) })),
    possibleExports(patients),
    found.ask_also.length > 0 && h('p', { class: 'card' }, words('breach.askAlso', { hospitals: found.ask_also.join(', ') })),
    facts([
      [words('breach.hospital'), [found.hospital, found.contact].filter(Boolean).join(', ')], [words('breach.made'), time(found.time)],
      [words('breach.noticed'), time(found.noticed)], [words('officer.accounts'), found.accounts.map(accountWords).join('; ')],
      [words('officer.lines'), scopeWords(found.scope)],
      [words('breach.size'), words('breach.counts', {
        patients: number(patients.length), unnamed: number(patients.filter(({ name }) => !name).length), accesses: number(found.accesses), failed: number(found.failed),
      })],
      [words('breach.kinds'), found.kinds.map((each) => `${kindWords([each.kind])} (${number(each.patients)})`).join(', ')],
    ]),
    rows.length ? table([words('officer.patient'), words('table.when'), words('table.what')], rows) : nothing(words('readings.none')),
    cut(rows.length, patients.length),
    h('p', { class: 'soft' }, words('breach.covered'), found.sources.map(({ name, since, delivered }) =>
      ` ${words('breach.source', { name, since: time(since), delivered: time(delivered) })}`)),
    h('p', { class: 'row' }, printButton(), h('button', { id: 'save', onclick: () => save(spreadsheet(patients), 'affected.csv', 'text/csv') }, words('breach.save'))),
  ];
}
