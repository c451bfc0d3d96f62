// Let somebody in: who, what and for how long; the last two are chosen already.
import { encodeDid, parseDid } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { get, getAccesses } from '../js/node.js';
import { words } from '../words/words.js';
import { codeField } from './codes.js';
import { hasRead } from './names.js';
import { physicianSearch, withButton } from './physicians.js';
import { whose } from './provisions.js';
import { USUAL, consentNotice } from './scope.js';
import { consentDone, otherChartsNote } from './own_charts.js';
import { AccessList } from './sharing/access_list.js';
import { share } from './sharing/actions.js';
import { CHANGE } from './sharing/consents.js';
import { endQuestion, kindsQuestion } from './sharing/choices.js';
import { draftOf, previewOf, replacedFor } from './sharing/draft.js';
import { kindOf, nameOf, withoutCovered } from './sharing/recipients.js';
import { choice, doing, h, lead, present, say, several, summary } from './view.js';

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

/** The kinds with which the form begins: those of the `current` provisions, and those that somebody `wanted` to read. */
function initialKinds(current, wanted) {
  if (!current.length) return wanted.length ? wanted : USUAL;
  const shared = current.map(({ categories }) => categories);
  return shared.every((kinds) => kinds.length) ? [...new Set([...shared.flat(), ...wanted])] : [];
}

/** A field for a person's code, with the button that calls `take` for the form. */
const byCode = (name, label, take) =>
  withButton(name, label, take, codeField(name, words('letIn.code'), { hint: words('letIn.codeHint'), required: false }));

export async function show(here) {
  const { me, names, hospitals, patient } = here;
  const isChange = here.argument.startsWith(CHANGE);
  const argument = here.argument.replace(CHANGE, '');
  // Who may only decide for the patient does not see who has read.
  const [list, { lines }] = await Promise.all([AccessList.load(here), here.offers('seen') ? getAccesses(me, { patient }) : { lines: [] }]);
  names.learn(lines);
  // A consent is for practitioners. Who acts for the patient reads as they do.
  const readings = lines.filter((line) => line.action === 'read' && line.actor_role && line.actor !== me.did);
  // Whether they have read anything, or only wanted to; null for those of whom no line tells.
  const people = new Map();
  for (const line of readings) people.set(line.actor, people.get(line.actor) || hasRead(line));
  const teams = here.offers('care-team') ? await names.teams(patient) : [];
  for (const did of [argument, ...list.recipients]) if (kindOf(did) === 'person' && !people.has(did)) people.set(did, null);
  await names.lookAgain(people.keys());
  for (const did of people.keys()) if (names.hasLeft(did)) people.delete(did);
  const wanted = new Set(readings.filter((line) => line.actor === argument && line.category).map((line) => line.category));

  const who = h('div', {},
    teams.map(({ team }) => choice('who', team, names.team(team), words('letIn.team'), team === argument)),
    [...people].map(([did, isReader]) => {
      const hint = isReader === null ? names.person(did).about : words(isReader ? 'letIn.known' : 'letIn.asked');
      return choice('who', did, names.person(did).name, hint, did === argument);
    }),
    hospitals.hospitals.map(({ member }) => choice('who', member, names.hospital(member), words('letIn.staff'), member === argument)));
  const current = withoutCovered(replacedFor(list, argument)).map(({ provision }) => provision);
  const what = kindsQuestion(initialKinds(current, isChange ? [] : [...wanted]));
  const howLong = endQuestion(current.length === 1 ? current[0].period : undefined);
  const inStays = list.isTreatmentGround
    && h('p', { class: 'soft', id: 'in-stays' }, words('stays.besideConsent'), ' ', h('a', { href: '#hide' }, words('stays.change')));

  const chosen = { who: argument, without: new Set() };
  const box = (did, isChosen) => several('without', did, [names.person(did).name, h('small', {}, names.person(did).about)], isChosen);
  const boxes = new Map([...people.keys()].map((did) => [did, box(did, false)]));
  const without = h('div', {}, [...boxes.values()]);
  const leaving = h('div', { class: 'part', id: 'without' }, summary(words('letIn.without'),
    h('fieldset', { class: 'stack' }, h('legend', {}, words('letIn.withoutWho')), h('p', { class: 'soft' }, words('letIn.withoutHint')),
      without, byCode('other', words('letIn.leaveOut'), (form) => leaveOut(form)))));
  const preview = h('div', { class: 'card tight', id: 'preview', 'aria-live': 'polite' });

  /** What the button would sign, or else the sentence about the `missing` answer. */
  function answers() {
    const [categories, end] = [what.chosen(), howLong.chosen()];
    if (!chosen.who) return { missing: words('letIn.noWho') };
    if (names.hasLeft(chosen.who)) return { missing: `${names.person(chosen.who).name}: ${words('dormant.revoked', { hospital: names.hospital(names.memberOf(chosen.who)) })}` };
    if (!categories || !end) return { missing: words(categories ? 'letIn.noDate' : 'letIn.noKind') };
    return { draft: draftOf(list, { recipient: chosen.who, categories, endS: end.endS, without: [...chosen.without] }) };
  }
  function describe() {
    leaving.hidden = !chosen.who || chosen.who.startsWith('did:');
    const { draft, missing } = answers();
    preview.replaceChildren(...present([h('p', { class: 'kind' }, whose(here, patient)), draft ? previewOf(here, list, draft) : h('p', {}, missing)]));
  }
  const onchange = ({ target: { name, value, checked, form } }) => {
    if (name === 'who') form.elements.physician.value = '';
    if (name === 'without') chosen.without[checked ? 'add' : 'delete'](value);
    else if (name in chosen) chosen[name] = value;
    describe();
  };
  async function personOf(field) {
    const did = await findPractitioner(me, field.value.trim());
    await names.lookAgain([did]);
    field.value = '';
    return did;
  }
  // The form stays as it is: what was chosen on it must not change unseen.
  const take = async (form) => choose(form, await personOf(form.elements.code));
  function choose(form, did) {
    if (!people.has(did)) who.prepend(choice('who', did, names.person(did).name, names.person(did).about));
    people.set(did, null);
    form.elements.who.value = did;
    form.elements.physician.value = '';
    chosen.who = did;
    describe();
    say(words('letIn.chosen', { who: `${names.person(did).name} (${names.person(did).about})` }));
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
    const { draft, missing } = answers();
    if (!draft) return say(missing, true);
    say(words('app.signing'));
    const warning = await share(here, draft.consent.provision, draft.replaced);
    await here.go('allowed', draft.recipient);
    return say(warning || consentDone(here, 'letIn.done'), Boolean(warning));
  });
  describe();
  const title = isChange ? [h('h1', {}, words('letIn.change')), lead(nameOf(here, argument))] : h('h1', {}, words('page.let-in'));
  return [title, await otherChartsNote(here), h('form', { class: 'stack', id: 'grant', novalidate: true, onsubmit: sign, onchange },
    h('div', { class: 'part', hidden: isChange },
      h('fieldset', {}, h('legend', {}, words('letIn.who')), h('div', { class: 'stack' }, byName.fields, who)),
      summary(words('letIn.other'), byCode('code', words('letIn.take'), take))), leaving,
    h('div', { class: 'part tight' }, what.fieldset, inStays), h('div', { class: 'part' }, howLong.fieldset), preview,
    h('p', { class: 'soft' }, `${consentNotice('TREAT')} ${words('letIn.purpose')}`), h('button', { class: 'main wide' }, words('letIn.sign')))];
}
