// The first step of Share, and the page "Block somebody": who is meant. A tap on a row chooses.
import { getAccesses } from '../../js/node.js';
import { words } from '../../words/words.js';
import { codeField } from '../codes.js';
import { hasRead } from '../names.js';
import { findPhysicians, findPractitioner } from '../physicians.js';
import { iconBadge, linkRow, personBadge, rowList } from '../rows.js';
import { doing, h, icon, present, say } from '../view.js';
import { AccessList } from './access_list.js';
import { kindOf } from './recipients.js';
import { backLink, stepHead } from './steps.js';

// No recipient has these names.
const BY_HOSPITAL = 'by:hospital';
const BY_CODE = 'by:code';

/**
 * @typedef {object} Errand What somebody is chosen for.
 * @property {string} page has these screens
 * @property {string} next is the page about the chosen one
 * @property {string} title
 * @property {(back: HTMLElement) => HTMLElement} head
 */
/** @type {Errand} */
const SHARING = { page: 'let-in', next: 'let-in', title: 'letIn.who', head: (back) => stepHead(1, back) };
/** @type {Errand} */
const BLOCKING = { page: 'keep-out', next: 'allowed', title: 'page.keep-out', head: (back) => back };

/** @param {any} here */
export const show = (here) => (whoScreenOf(here.argument) ?? peopleScreen)(here, BLOCKING);

/**
 * The screen of the first step that an address means. None if the address names a recipient.
 * @param {string} argument
 */
export function whoScreenOf(argument) {
  if (argument === BY_HOSPITAL) return hospitalScreen;
  if (argument === BY_CODE) return codeScreen;
  return argument ? null : peopleScreen;
}

/**
 * Load her rules, and the practitioners whom she knows. Afterwards they, her care teams and the `recipient` have names.
 * `people` says of each whether they only wanted to read.
 * @param {any} here
 */
export async function knownPeople(here, recipient = '') {
  const { me, names, patient, offers } = here;
  /** @type {[AccessList, { lines: any[] }, { team: string }[]]} */
  const [list, { lines }, teams] = await Promise.all([
    AccessList.load(here),
    // Who may only decide for the patient does not see who has read.
    offers('seen') ? getAccesses(me, { patient }) : { lines: [] },
    offers('care-team') ? names.teams(patient) : [],
  ]);
  names.learn(lines);
  // A consent is for practitioners. Who acts for the patient reads as they do.
  const readings = lines.filter((line) => line.action === 'read' && line.actor_role && line.actor !== me.did);
  /** @type {Map<string, boolean>} */
  const people = new Map();
  for (const line of readings) people.set(line.actor, (people.get(line.actor) ?? true) && !hasRead(line));
  for (const did of [recipient, ...list.recipients]) {
    if (kindOf(did) === 'person' && !people.has(did)) people.set(did, false);
  }
  await names.lookAgain(people.keys());
  for (const did of people.keys()) if (names.hasLeft(did)) people.delete(did);

  /** @type {(did: string) => any[]} The reads that somebody was refused for lack of a consent. */
  const refusalsOf = (did) => readings.filter((line) => line.actor === did && line.code === 'consent.denied' && line.category);
  return { list, people, teams, refusalsOf };
}

/**
 * The line below a practitioner's name. She expects a physician here, so only other roles are said.
 * @param {any} names
 * @param {string} did
 */
export function aboutPerson(names, did) {
  const isNamedPhysician = !names.isUnnamed(did) && names.enrolmentOf(did).role === 'physician';
  return isNamedPhysician ? names.hospital(names.memberOf(did)) : names.person(did).about;
}

/** @type {(page: string, argument: string, row: import('../rows.js').Row) => HTMLElement} */
const choiceRow = (page, argument, row) => linkRow({ href: `#${page}/${encodeURIComponent(argument)}`, 'data-who': argument }, row);

/**
 * @param {any} here
 * @param {string} page
 * @param {string} did
 */
function personRow({ names }, page, did, hasOnlyAsked = false) {
  const { name, initials } = names.person(did);
  const note = [aboutPerson(names, did), hasOnlyAsked && words('letIn.asked')].filter(Boolean).join(' · ');
  return choiceRow(page, did, { title: name, badge: personBadge(initials), note });
}

/** @param {any} here */
async function peopleScreen(here, { page, next, title, head } = SHARING) {
  const { names } = here;
  const { people, teams } = await knownPeople(here);
  const known = rowList([
    ...[...people].map(([did, hasOnlyAsked]) => personRow(here, next, did, hasOnlyAsked)),
    ...(page === SHARING.page ? teams : []).map(({ team }) => choiceRow(next, team, { title: names.team(team), badge: iconBadge('list') })),
  ]);
  const offered = h('div', { id: 'people' }, known);

  /** @param {any} form */
  async function search(form) {
    offered.replaceChildren(...present([known]));
    const { dids, only, outcome } = await findPhysicians(here, form.elements.physician.value);
    if (only) return here.go(next, only);
    if (dids.length) offered.replaceChildren(...present([rowList(dids.map((did) => personRow(here, next, did)))]));
    return say(outcome);
  }
  return [
    head(backLink('#allowed', words('page.allowed'))),
    h('h1', {}, words(title)),
    h('form', { class: 'find', id: 'by-physician', onsubmit: doing(search) },
      h('label', { class: 'field' }, words('byName.name'),
        h('input', { name: 'physician', required: true, maxlength: 200, autocomplete: 'off', spellcheck: 'false' })),
      h('button', {}, icon('search'), words('byName.find'))),
    offered,
    rowList([
      choiceRow(page, BY_HOSPITAL, { title: words('letIn.hospital'), badge: iconBadge('hospital') }),
      choiceRow(page, BY_CODE, { title: words('letIn.other'), badge: iconBadge('person') }),
    ]),
  ];
}

/** @param {any} here */
function hospitalScreen({ names, hospitals }, { page, next, head } = SHARING) {
  /** @type {{ member: string }[]} */
  const all = hospitals.hospitals;
  return [
    head(backLink(`#${page}`)),
    h('h1', {}, words('letIn.whichHospital')),
    rowList(all.map(({ member }) => choiceRow(next, member, { title: names.hospital(member), badge: iconBadge('hospital') }))),
  ];
}

/** @param {any} here */
function codeScreen(here, { page, next, head } = SHARING) {
  /** @param {any} form */
  const take = async (form) => here.go(next, await findPractitioner(here.me, form.elements.code.value.trim()));
  return [
    head(backLink(`#${page}`)),
    h('h1', {}, words('letIn.other')),
    h('form', { class: 'stack apart', id: 'by-code', onsubmit: doing(take) },
      codeField('code', words('letIn.code'), { hint: words('letIn.codeHint') }),
      h('button', { class: 'main wide' }, words('letIn.next'))),
  ];
}
