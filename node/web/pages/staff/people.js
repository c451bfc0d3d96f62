// What one of the hospital's people has looked at, in its own systems and through CareTrace, and whom they have searched for.
import { words } from '../../words/words.js';
import { h, nothing } from '../view.js';
import {
  accountForm, accountWords, askNode, cut, facts, patientWords, possibleExports, periodOf, printButton, scopeWords, showIn, visitWords,
} from './officer.js';
import { exportButton, table, when } from './table.js';

/** Returns a function that finds accounts by a text, and gives the form that shows their accesses. */
export function employeeList(here) {
  const place = h('div');
  async function send(form, accounts) {
    place.replaceChildren();
    const found = await askNode(here, 'person', { accounts, ...periodOf(form), limit: 1000 });
    const visits = found.visits.map((each) => ({
      cells: [when(each.first), patientWords(each.patient), h('div', {}, visitWords(each), accounts.length > 1 && [h('br'), accountWords(each.account)])],
      events: () => [{ time: each.first, cells: [accountWords(each.account), patientWords(each.patient), visitWords(each)] }],
    }));
    // A file of a list that is cut would look complete.
    const download = visits.length < found.total ? undefined : exportButton('access-log.csv', [words('table.who'), words('officer.patient'), words('table.what')]);
    const searches = found.searches.map((each) => ({ cells: [when(each.time), each.typed, each.found.map(patientWords).join('; ') || words('officer.nobody')] }));
    showIn(place,
      facts([[words('officer.accounts'), found.accounts.map(accountWords).join('; ')], [words('officer.lines'), scopeWords(found.scope)]]),
      h('h2', {}, words('people.looked')),
      visits.length ? table([words('table.when'), words('officer.patient'), words('table.what')], visits, download) : nothing(words('readings.none')),
      cut(visits.length, found.total), h('h2', {}, words('people.searched')),
      searches.length ? table([words('table.when'), words('people.typed'), words('people.found')], searches) : nothing(words('readings.none')),
      cut(searches.length, found.searches_total), found.searches_damaged > 0 && h('p', {}, words('people.damaged')),
      possibleExports(found.visits),
      found.ask_also.length > 0 && h('p', { class: 'card' }, words('breach.askAlso', { hospitals: found.ask_also.join(', ') })),
      h('p', { class: 'row' }, printButton()));
  }
  const { parts, find } = accountForm(here, 'person', { label: words('people.show'), send });
  return async (text) => {
    await find(text);
    place.replaceChildren();
    return [parts, place];
  };
}
