// Open a patient's records without their consent, and say why.
import { getAll } from '../js/node.js';
import { breakGlass } from '../js/records.js';
import { words } from '../words/words.js';
import { personOverview } from './matched_charts.js';
import { justOpened } from './patient.js';
import { choice, doing, h, icon, lead, say } from './view.js';

const REASONS = ['OVRER', 'OVRPJ', 'OVRTPS', 'OVRPS'];
const WHY_SECOND = ['undecided', 'judged_by', 'member_judged_by', 'overdue', 'waiting'];
const NUMBER_DIGITS = 12;

export function show(here) {
  const patient = here.argument; // It changes if the physician goes on to another page while this is signed.
  // The name comes when it comes: a hospital that does not answer must not delay an emergency.
  const whose = h('p', { id: 'whose' }, here.names.patient(patient));
  here.names.lookPatients([patient]).then(() => { whose.textContent = here.names.patient(patient); }, () => null);
  const second = h('div', { id: 'second' });
  const open = doing(async (form) => {
    const { reason, words: said } = Object.fromEntries(new FormData(form));
    say(words('app.signing'));
    let opened;
    try {
      opened = await breakGlass(here.me, here.network, patient, reason, said);
    } catch (error) {
      const why = error.code === 'emergency.second_needed' && WHY_SECOND.find((name) => name in error.facts);
      if (!why) throw error;
      second.replaceChildren(await secondCard(here, why, error));
      second.firstChild.focus();
      say(words('glass.second'), true);
      return;
    }
    if (opened?.in_outage) await openMatches(here, patient, reason, said);
    justOpened.add(patient);
    if (await here.go('patient', patient)) say(words(opened?.in_outage ? 'glass.doneInOutage' : 'glass.done'));
  });
  const facts = ['glass.told', 'glass.judged', 'glass.ends'];
  return [
    h('h1', {}, words('page.glass')), whose, lead(words('glass.lead')),
    h('ul', { class: 'card alarm tight dots' }, facts.map((key) => h('li', {}, words(key)))),
    h('form', { class: 'side-by-side part', id: 'glass', onsubmit: open },
      h('fieldset', {}, h('legend', {}, words('glass.reason')),
        REASONS.map((code, i) => choice('reason', code, words(`glass.${code}`), null, i === 0))),
      h('div', { class: 'stack' },
        h('label', { class: 'field' }, words('glass.words'), h('span', { class: 'soft' }, words('glass.wordsHint')),
          h('textarea', { name: 'words', required: true, maxlength: 500 })),
        second, h('button', { class: 'grave wide' }, words('glass.sign')))),
  ];
}

/** Without a quorum no treatment reads her matched charts, so each needs an emergency. The chart names any that stays closed. */
async function openMatches({ me, network }, patient, reason, said) {
  const { charts = [] } = await personOverview(me, { patient, overview: 'counts' }).catch(() => ({}));
  await Promise.allSettled(charts.filter((chart) => chart !== patient).map((chart) => breakGlass(me, network, chart, reason, said)));
}

/** Why a second hospital must agree, whom to call, and the number to read to them. The form keeps what was typed. */
async function secondCard({ me, names }, why, { facts, proof }) {
  const members = await getAll(me, '/v1/members', {}, 'members', 'after');
  const others = members.filter(({ name, treats, predecessors = [] }) => treats && ![name, ...predecessors].includes(me.member)).map(({ name }) => name);
  const number = facts.number ?? proof.transaction.slice(0, NUMBER_DIGITS);
  return h('section', { class: 'card alarm stack', tabindex: '-1' },
    h('p', { class: 'kind' }, icon('alert'), words('glass.second')),
    h('p', {}, words(`glass.why.${why}`, { hospital: names.hospital(String(facts[why])) })),
    h('p', {}, words('glass.call', { hospitals: names.hospitals(others) })),
    h('p', { class: 'code' }, number.match(/.{4}/g).join(' ')),
    h('p', {}, words('glass.again')), h('p', {}, words('glass.nobody')));
}
