// Emergencies: those that this hospital has to judge first, then those of its people and patients that others judge.
// #judge/CASE has only that one, and #judge/NUMBER continues the list of those that have a verdict.
import { LETTERS, rawId } from '../../js/bytes.js';
import { commit } from '../../js/ledger.js';
import { get, getAll, HISTORY_MISSING } from '../../js/node.js';
import { day, time, words, wordsWith } from '../../words/words.js';
import { counted, hasRead, together } from '../names.js';
import { doing, h, icon, lead, nothing, part, say, summary, sure } from '../view.js';
import { allowsSecondVerdict, judgedList, mayOverrule } from './overrule.js';

export async function show(here) {
  const { me, names } = here;
  const isOne = /\D/.test(here.argument);
  const [found, canChange] = await Promise.all([
    isOne ? get(me, `/v1/cases/${encodeURIComponent(here.argument)}`) : getAll(me, '/v1/cases', { member: me.member, open: true }, 'cases', 'before'),
    allowsSecondVerdict(me),
  ]);
  const open = [found].flat().filter((each) => each.status === 'open' || mayOverrule(me, each));
  names.learn(open);
  await names.lookPatients(open.map(({ patient }) => patient), me);
  open.sort((a, b) => (a.review_by > b.review_by ? 1 : -1));
  const isOurs = (each) => each.reviewers.includes(me.member) || mayOverrule(me, each);
  const due = await Promise.all(open.filter(isOurs).map((each) => dueCard(here, each)));
  const others = open.filter((each) => !isOurs(each));
  return [
    h('h1', {}, words('page.judge')), lead(`${words('judge.lead')} ${words(canChange ? 'judge.onlyStricter' : 'judge.final')}`),
    due.length ? h('div', { class: 'stack' }, due) : nothing(words(isOne ? 'judge.isJudged' : 'judge.none')),
    others.length > 0 && part(words('judge.others')),
    others.length > 0 && h('ul', { class: 'card lines' }, others.map((each) => h('li', {},
      h('span', {}, wordsWith('judge.opened', places(here, each))),
      h('span', { class: 'soft' }, words('judge.by', { hospitals: names.hospitals(each.reviewers), day: day(each.review_by) }))))),
    canChange && !isOne && await judgedList(here, here.argument, (each) => wordsWith('judge.opened', places(here, each))),
  ];
}

const places = ({ names }, each) => ({
  who: h('strong', {}, names.person(each.practitioner).name),
  patient: h('a', { href: `#log/${encodeURIComponent(each.patient)}` }, names.patient(each.patient)),
});

async function dueCard(here, each) {
  const { me, names } = here;
  const { patient, reviewer } = each;
  const [{ words: said }, lines] = await Promise.all([
    get(me, `/v1/cases/${each.case}`),
    getAll(me, '/v1/accesses', { patient, fold: false, from: each.time }, 'accesses', 'after').catch((error) => {
      if (error.code === HISTORY_MISSING) return null; // It can be judged all the same.
      throw error;
    }),
  ]);
  const readings = lines?.filter((line) => line.action === 'read' && line.case && [each.case, each.twin].includes(line.case) && hasRead(line));
  return h('article', { class: 'card alarm stack', 'data-case': each.case },
    h('p', { class: 'kind' }, icon('alert'), reviewer ? words('judge.foundBy', { hospital: names.hospital(reviewer), day: day(each.reviewed) })
      : words(each.overdue ? 'judge.overdue' : 'judge.due', { day: day(each.review_by) })),
    h('div', {}, h('p', {}, wordsWith('judge.opened', places(here, each))),
      h('p', { class: 'soft' }, names.person(each.practitioner).about, h('br'), time(each.time))),
    each.claimed_time && h('p', { class: 'outage' }, words('judge.outage', { time: time(each.claimed_time) }), ' ',
      words(each.would_refuse ? 'judge.wouldRefuse' : 'judge.wouldPermit', { code: each.would_refuse })),
    said && h('div', { class: 'tight' }, h('p', { class: 'soft' }, words('seen.wrote')), h('blockquote', {}, said)),
    readings?.length ? summary(words('judge.read', { what: counted(readings) }),
      h('ul', { class: 'lines' }, together(readings, () => '').map((same) => h('li', {},
        h('span', {}, counted(same)), h('span', { class: 'soft' }, time(same[0].time))))))
      : h('p', { class: 'soft' }, words(readings ? 'judge.readNothing' : 'trouble.history.incomplete')),
    (each.verdict_has_consequences || each.overruling_has_consequences) && h('p', { class: 'consequences' },
      words('judge.consequences', { hospital: names.hospital(each.member) }), ' ', each.justified_restores_trust && words('judge.restores')),
    h('div', { class: 'row' }, !reviewer && verdict(here, each, 'justified'), verdict(here, each, 'unjustified')));
}

function verdict(here, each, found) {
  const judge = doing(async () => {
    say(words('app.signing'));
    await commit(here.me, here.network, 'access.review', { case: rawId(LETTERS.case, each.case), verdict: found });
    await (here.argument ? here.go('inbox') : here.show());
    say(words('judge.done'));
  });
  const text = words(`judge.${found}Ask`, { who: here.names.person(each.practitioner).name, patient: here.names.patient(each.patient) });
  return sure(`${found}-${each.case.slice(-6)}`, words(`judge.${found}`), text, words(`judge.${found}Sure`), judge);
}
