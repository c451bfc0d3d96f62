// Care teams: whom a patient counts to one. A consent that names a team follows it.
import { LETTERS, parseDid, rawId, typedId } from '../js/bytes.js';
import { commit, event } from '../js/ledger.js';
import { getAccesses, getAll } from '../js/node.js';
import { words } from '../words/words.js';
import { codeField } from './codes.js';
import { isStanding } from './names.js';
import { naming } from './naming.js';
import { findPractitioner, physicianSearch } from './physicians.js';
import { peopleOf, sentence, terms } from './provisions.js';
import { doing, h, lead, nothing, say, several, summary, sure } from './view.js';

export async function show(here) {
  const { me, names, patient, offers } = here;
  const [{ lines }, consents] = await Promise.all([
    offers('seen') ? getAccesses(me, { patient }) : { lines: [] },
    offers('allowed') ? getAll(me, '/v1/consents', { patient }, 'consents', 'before') : [],
  ]);
  names.learn(lines);
  const standing = consents.filter(isStanding);
  const readers = lines.filter((line) => line.actor_role && line.actor !== me.did).map((line) => line.actor);
  const known = [...new Set([...readers, ...standing.flatMap(({ provision }) => peopleOf(provision))])];
  await names.look(known);
  const teams = await names.teams(patient);
  const making = changing(here, null, known);
  return [
    h('h1', {}, words('page.care-team')), lead(words('team.lead')),
    teams.length ? h('div', { class: 'stack' }, teams.map((team) => card(here, team, standing, known)),
      summary(words('team.another'), making))
      : [nothing(words('team.none')), h('div', { class: 'part' }, making)],
  ];
}

async function change({ me, network, patient }, team, joining, leaving) {
  say(words('app.signing'));
  const [joins, leaves] = [joining, leaving].map((dids) => dids.map((did) => parseDid(did)));
  const whose = patient === me.did ? null : parseDid(patient);
  const done = await commit(me, network, 'consent.change_care_team', {
    team: team ? rawId(LETTERS.team, team) : null, joining: joins, leaving: leaves, patient: whose,
  });
  return typedId(LETTERS.team, event(done, 'consent.care_team_changed').team);
}

function card(here, { team, practitioners }, consents, known) {
  const { names, offers } = here;
  const takeOut = (did) => doing(async () => {
    await change(here, team, [], [did]);
    await here.show();
    say(words('team.left'));
  });
  const named = consents.filter(({ kind, provision }) => kind === 'consent' && provision.care_teams.includes(team));
  return h('article', { class: 'card stack', 'data-team': team },
    h('ul', { class: 'lines' }, practitioners.map((did) => h('li', {},
      h('div', { class: 'tight' }, h('p', {}, h('strong', {}, names.person(did).name)), h('p', { class: 'soft' }, names.person(did).about)),
      names.isUnnamed(did) && naming(here, did),
      sure(`out-${did.slice(-6)}`, words('team.takeOut'), words('team.ask', { who: names.person(did).name }), words('team.sure'), takeOut(did))))),
    offers('allowed') && (named.length ? named.map((consent) => h('div', { class: 'tight' }, h('p', {}, sentence(here, consent)), terms(here, consent)))
      : h('p', {}, words('team.readsNothing'))),
    offers('let-in') && h('div', { class: 'row' },
      h('a', { class: named.length ? 'button' : 'button main', href: `#let-in/${team}` }, words(named.length ? 'team.more' : 'team.letIn'))),
    summary(words('team.add'), changing(here, team, known.filter((did) => !practitioners.includes(did)))));
}

/** Choose who joins a team, or with `team` null a new one. */
function changing(here, team, known) {
  const { me, names } = here;
  const box = (did, isChosen = false) => several('who', did, [names.person(did).name, h('small', {}, names.person(did).about)], isChosen);
  const boxes = new Map(known.map((did) => [did, box(did)]));
  const people = h('div', {}, [...boxes.values()]);
  const byName = physicianSearch(here, (form, did) => {
    boxes.get(did)?.remove();
    people.append(boxes.set(did, box(did, true)).get(did));
    say(words('team.chosen', { who: names.person(did).name }));
  });
  const sign = doing(async (form) => {
    if (byName.hasName(form)) return byName.search(form);
    const chosen = new FormData(form);
    const code = chosen.get('code').trim();
    const joining = [...new Set([...chosen.getAll('who'), ...(code ? [await findPractitioner(me, code)] : [])])];
    if (!joining.length) return say(words('team.nobody'), true);
    const made = await change(here, team, joining, []);
    await (team || !here.offers('let-in') ? here.show() : here.go('let-in', made));
    return say(words(team ? 'team.joined' : 'team.made'));
  });
  return h('form', { class: 'card stack', 'data-changes': team ?? 'new', onsubmit: sign },
    h('fieldset', {}, h('legend', {}, words('team.who')), people), byName.fields,
    codeField('code', words('team.code'), { hint: words('letIn.codeHint'), required: false }),
    h('button', { class: 'main wide' }, words(team ? 'team.join' : 'team.make')));
}
