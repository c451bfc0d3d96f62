// For whom I act: their pages open as if they were my own, as far as they let me.
import { getAll } from '../js/node.js';
import { day, listed, words } from '../words/words.js';
import { naming } from './naming.js';
import { h, icon, lead, nothing } from './view.js';

export async function show(here) {
  const represented = await getAll(here.me, `/v1/people/${here.me.did}/represented`, {}, 'patients', 'after');
  const patients = represented.filter(({ activated }) => !activated);
  await here.names.lookPatients(patients.map(({ patient }) => patient));
  return [
    h('h1', {}, words('page.acting')), lead(words('acting.lead')),
    patients.length ? h('div', { class: 'stack' }, patients.map((each) => card(here, each))) : nothing(words('acting.none')),
  ];
}

/** What somebody may do for another, as a list of words, and until when. */
export const may = (what, until) => words('acting.may', { what: listed(what), day: day(until) });

function card(here, { patient, member, scopes, until, requests }) {
  const { names } = here;
  const open = () => here.actFor(patient, scopes);
  return h('article', { class: 'card stack', 'data-patient': patient },
    h('div', { class: 'tight' }, h('p', {}, h('strong', {}, names.represented(patient))),
      h('p', { class: 'soft' }, names.hospital(member), h('br'), may(scopes.map((scope) => words(`theirs.${scope}`)), until)),
      requests > 0 && h('p', { class: 'kind' }, icon('alert'), words('acting.requests', { count: requests }))),
    h('div', { class: 'row' }, h('button', { class: 'act-for', onclick: open }, words('acting.open'))),
    // A name from the hospital would be shown in place of the one given here.
    !names.hasPatient(patient) && naming(here, patient));
}
