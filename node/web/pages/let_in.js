// Let somebody in: who, what and for how long; the last two are chosen already.
import { LETTERS, encodeDid, parseDid, rawId } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { grant, provision } from '../js/ledger.js';
import { get, getAccesses, nowS } from '../js/node.js';
import { words } from '../words/words.js';
import { codeField } from './codes.js';
import { hasRead, namedKinds } from './names.js';
import { physicianSearch, withButton } from './physicians.js';
import { fromSigned, sentence, span, terms, treatingAt, whose } from './provisions.js';
import { USUAL, WITHOUT_LETTERS, consentNotice } from './scope.js';
import { consentDone, extendNewConsent, otherChartsNote } from './own_charts.js';
import { choice, doing, h, present, say, several, summary } from './view.js';

const DAY_S = 86_400;
const isTeam = (who) => who.length === 54 && who.startsWith(`${LETTERS.team}-`);
export const SPANS = [['letIn.week', 7], ['letIn.month', 30], ['letIn.quarter', 90], ['letIn.year', 365]];

const LABORATORY = 'laboratory';
export const whatChoices = (chosen, offered = '', all = words('letIn.all')) => [
  choice('what', USUAL.join(' '), words('letIn.usual'), words('letIn.usualHint'), chosen === USUAL),
  choice('what', WITHOUT_LETTERS.join(' '), words('letIn.noLetters'), words('letIn.noLettersHint')),
  offered !== LABORATORY && choice('what', LABORATORY, words('letIn.only', { what: namedKinds([LABORATORY]) })),
  choice('what', '', all, words('letIn.allHint')),
];

/** The practitioner whose code somebody gave. */
export async function findPractitioner(me, code) {
  const did = encodeDid(parseDid(code));
  const { kind } = await get(me, `/v1/people/${did}`).catch((error) => {
    if (error.status === 403 || error.status === 404) return {}; // A patient, or nobody.
    throw error;
  });
  if (kind !== 'practitioner') throw new Trouble('identity.not_practitioner', 'a consent for them would let nobody read');
  return did;
}

/** The provision for what is chosen on the form, as `provision` takes it. */
export function chosenProvision({ who, what, days, without }) {
  const isPerson = who.startsWith('did:');
  return {
    practitioners: isPerson ? [parseDid(who)] : [], careTeams: isTeam(who) ? [rawId(LETTERS.team, who)] : [],
    roles: isPerson || isTeam(who) ? [] : treatingAt(who), without: isPerson ? [] : [...without].map((did) => parseDid(did)),
    purposes: ['TREAT'], categories: what.split(' ').filter(Boolean), until: nowS() + Number(days) * DAY_S,
  };
}

/** A field for a person's code, with the button that calls `take` for the form. */
const byCode = (name, label, take) =>
  withButton(name, label, take, codeField(name, words('letIn.code'), { hint: words('letIn.codeHint'), required: false }));

export async function show(here) {
  const { me, names, hospitals, argument, patient } = here;
  // Who may only decide for the patient does not see who has read.
  const { lines } = here.offers('seen') ? await getAccesses(me, { patient }) : { lines: [] };
  names.learn(lines);
  // A consent is for practitioners. Who acts for the patient reads as they do.
  const readings = lines.filter((line) => line.action === 'read' && line.actor_role && line.actor !== me.did);
  // Whether they have read anything, or only wanted to; null for those of whom no line tells.
  const people = new Map();
  for (const line of readings) people.set(line.actor, people.get(line.actor) || hasRead(line));
  const teams = here.offers('care-team') ? await names.teams(patient) : [];
  if (argument && !people.has(argument) && !isTeam(argument)) people.set(argument, null);
  await names.look(people.keys());
  const wanted = new Set(readings.filter((line) => line.actor === argument && line.category).map((line) => line.category));

  const who = h('fieldset', {}, h('legend', {}, words('letIn.who')),
    teams.map(({ team }) => choice('who', team, names.team(team), words('letIn.team'), team === argument)),
    [...people].map(([did, isReader]) => {
      const hint = isReader === null ? names.person(did).about : words(isReader ? 'letIn.known' : 'letIn.asked');
      return choice('who', did, names.person(did).name, hint, did === argument);
    }),
    hospitals.hospitals.map(({ member }) => choice('who', member, names.hospital(member), words('letIn.staff'))));
  const { is_ground: isGround } = await get(me, '/v1/treatments', { patient });
  const only = [...wanted].join(' ');
  const what = h('fieldset', {}, h('legend', {}, words('letIn.what')),
    only && choice('what', only, words('letIn.only', { what: namedKinds([...wanted]) }), null, true),
    whatChoices(only ? null : USUAL, only),
    isGround && h('p', { class: 'soft', id: 'in-stays' }, words('stays.besideConsent'), ' ', h('a', { href: '#allowed' }, words('stays.change'))));
  const howLong = h('fieldset', {}, h('legend', {}, words('letIn.howLong')),
    SPANS.map(([key, days], i) => choice('days', days, words(key), null, i === 0)));

  const chosen = { who: argument, what: only || USUAL.join(' '), days: SPANS[0][1], without: new Set() };
  const box = (did, isChosen) => several('without', did, [names.person(did).name, h('small', {}, names.person(did).about)], isChosen);
  const boxes = new Map([...people.keys()].map((did) => [did, box(did, false)]));
  const without = h('div', {}, [...boxes.values()]);
  const leaving = h('div', { class: 'part', id: 'without' }, summary(words('letIn.without'),
    h('fieldset', { class: 'stack' }, h('legend', {}, words('letIn.withoutWho')), h('p', { class: 'soft' }, words('letIn.withoutHint')),
      without, byCode('other', words('letIn.leaveOut'), (form) => leaveOut(form)))));
  const preview = h('div', { class: 'card tight', id: 'preview', 'aria-live': 'polite' });

  /** Say what the button would sign. The words come from the provision itself, so they cannot differ from it. */
  function describe() {
    leaving.hidden = !chosen.who || chosen.who.startsWith('did:');
    const draft = chosen.who && { kind: 'consent', status: 'active', provision: fromSigned(provision(chosenProvision(chosen))) };
    preview.replaceChildren(...present([h('p', { class: 'kind' }, whose(here, patient)),
      draft ? [h('p', {}, sentence(here, draft)), terms(here, draft), span(draft)] : null]));
  }
  const onchange = ({ target: { name, value, checked, form } }) => {
    if (name === 'who') form.elements.physician.value = '';
    if (name === 'without') chosen.without[checked ? 'add' : 'delete'](value);
    else if (name in chosen) chosen[name] = value;
    describe();
  };
  async function personOf(field) {
    const did = await findPractitioner(me, field.value.trim());
    await names.look([did]);
    field.value = '';
    return did;
  }
  // The form stays as it is: what was chosen on it must not change unseen.
  const take = async (form) => choose(form, await personOf(form.elements.code));
  function choose(form, did) {
    if (!people.has(did)) who.append(choice('who', did, names.person(did).name, names.person(did).about));
    people.set(did, null);
    form.elements.who.value = did;
    form.elements.physician.value = '';
    chosen.who = did;
    describe();
    say(words('letIn.chosen', { who: names.person(did).name }));
  }
  const byName = physicianSearch(here, choose);
  async function leaveOut(form) {
    const did = await personOf(form.elements.other);
    boxes.get(did)?.remove();
    without.append(boxes.set(did, box(did, true)).get(did));
    chosen.without.add(did);
    describe();
    say(words('letIn.leftOut', { who: names.person(did).name }));
  }
  const sign = doing(async (form) => {
    // Somebody has typed a code or a name, and did not press the button below it: they must see the result before they sign.
    if (form.elements.code.value.trim()) return take(form);
    if (byName.hasName(form)) return byName.search(form);
    if (!leaving.hidden && form.elements.other.value.trim()) return leaveOut(form);
    say(words('app.signing'));
    const proof = await grant(me, here.network, { patient: patient === me.did ? null : parseDid(patient), ...chosenProvision(chosen) });
    const warning = await extendNewConsent(here, proof);
    await here.go('allowed');
    return say(warning || consentDone(here, 'letIn.done'), Boolean(warning));
  });
  describe();
  return [h('h1', {}, words('page.let-in')), await otherChartsNote(here), h('form', { class: 'stack', id: 'grant', onsubmit: sign, onchange },
    h('div', { class: 'part' }, who, summary(words('letIn.other'), h('div', { class: 'stack' }, byName.fields, byCode('code', words('letIn.take'), take)))), leaving,
    h('div', { class: 'part' }, what), h('div', { class: 'part' }, howLong), preview,
    h('p', { class: 'soft' }, `${consentNotice('TREAT')} ${words('letIn.purpose')}`), h('button', { class: 'main wide' }, words('letIn.sign')))];
}
