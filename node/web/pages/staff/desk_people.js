// The desk finds a person, or types a new one.
//
// A `Visitor` is a `person` from the hospital's own list of names, and their `file`, which is null without a chart on
// the ledger. A `death` that is present but empty means that the day is not known.
import { mrnValue } from '../../js/mrn.js';
import { get, post } from '../../js/node.js';
import { birthday, words } from '../../words/words.js';
import { plainField } from '../search.js';
import { html, omitted } from '../template.js';
import { doing, h, present, say } from '../view.js';
import { numberOf } from './desk_rules.js';

/** @typedef {import('./desk_rules.js').Person} Person */
/** @typedef {import('./desk_rules.js').PatientFile} PatientFile */
/** @typedef {{ person: Person, file: PatientFile | null }} Visitor */

export const FILES = '/v1/patient-files';

/** @type {(form: HTMLFormElement) => Record<string, string>} */
export const typedIn = (form) => Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));

/**
 * Replace what a part of the page shows.
 * @param {Element} place
 * @param {...unknown} content
 */
export const put = (place, ...content) => place.replaceChildren(...present(content));

/** @type {(here: any, patient: string) => Promise<PatientFile>} */
export const fileOf = ({ me }, patient) => get(me, FILES, { patient });

/** @type {(here: any, person: Person) => Promise<Visitor>} */
export const withFile = async (here, person) => ({ person, file: person.patient ? await fileOf(here, person.patient) : null });

/** @type {(here: any, typed: Record<string, string>) => Promise<(Person & { exact: boolean })[]>} */
export const findPeople = async ({ me }, typed) => (await post(me, '/v1/patient-names/find', typed)).patients;

/** @param {Person} person */
export const nameOf = ({ name }) => name ?? words('desk.unnamed');

/**
 * Birth date, number and address in one line.
 * @param {Person} person
 */
export const factsOf = (person) => [person.birth_date && words('desk.born', { day: birthday(person.birth_date) }),
  numberOf(person) && words('search.numbered', { number: numberOf(person) }), person.address].filter(Boolean).join(' · ');

/** @param {Visitor} visitor The file is read later than the person, so it decides. */
export const hasDied = ({ person, file }) => (file ?? person).death !== undefined;

/** @param {Visitor} visitor */
export const hasOptedOut = ({ person, file }) => (file ?? person).restrictions?.includes('opt-out') ?? false;

/** @param {Visitor} visitor */
export function statusOf({ person, file }) {
  const { death, restrictions = [] } = file ?? person;
  const died = death ? words('desk.status.died', { day: birthday(death) }) : words('desk.status.hasDied');
  const status = !file ? 'none' : file.unclaimed ? 'unclaimed' : 'account';
  return html`<span class="statuses"><span class="status ${status}">${words(`desk.status.${status}`)}</span>
    ${death === undefined ? omitted : html`<span class="status flag">${died}</span>`}
    ${restrictions.includes('opt-out') ? html`<span class="status flag opted-out">${words('desk.status.optedOut')}</span>` : omitted}
    ${restrictions.includes('protection') ? html`<span class="status flag">${words('desk.status.protected')}</span>` : omitted}</span>`;
}

/**
 * Find people. Somebody who came unidentified is listed as the patient with whom their chart is merged.
 * @param {any} here
 * @param {Record<string, string>} typed
 */
async function findIdentified(here, typed) {
  /** @type {Map<string | null, Person & { exact: boolean, merged?: string }>} */
  const people = new Map();
  for (const found of await findPeople(here, typed)) {
    const [named] = found.identified_as ? await findPeople(here, { number: found.identified_as }) : [];
    const person = named ? { ...named, exact: found.exact, merged: numberOf(found) } : { ...found, merged: found.merged_with?.map(mrnValue).join(', ') };
    if (!people.has(person.number)) people.set(person.number, person);
  }
  return [...people.values()];
}

/**
 * A form that stores a name under the hospital's number. For a known `person`, it corrects what is filled in.
 * @param {any} here
 * @param {Person | null} person
 * @param {Record<string, string>} searched What was typed to find them.
 * @param {(person: Person) => Promise<void>} saved
 */
export function nameForm(here, person, searched, saved) {
  const same = samePerson(here);
  const save = doing(async (/** @type {HTMLFormElement} */ form) => {
    const { same_person: _, ...typed } = typedIn(form);
    const isRenumbered = person && typed.number.trim() !== numberOf(person);
    const number = person && !isRenumbered ? person.number : typed.number;
    const replaces = isRenumbered && numberOf(person) ? person.number : '';
    await saved(await same.store({ ...typed, number, replaces, patient: person?.patient ?? '' }));
  });
  /** @type {(name: string, label: string, value?: string | null, required?: boolean) => HTMLElement} */
  function field(name, label, value = '', required = false) {
    const made = plainField(name, words(label), { required });
    made.querySelector('input').value = value ?? '';
    return made;
  }
  // "Lind, Vera" or "Vera Lind". The clerk sees the result, and can change it.
  const [, before = '', last = ''] = (searched.name ?? '').trim().match(/^(?:(.*)\s+)?(\S+)$/) ?? [];
  const [family, given] = searched.name?.includes(',') ? searched.name.split(',').map((part) => part.trim()) : [last, before];
  const needsName = !person?.patient || !person.name;
  return html`<form class="stack patient-name" @submit=${save}>
    <p class="soft">${words(needsName ? 'desk.asOnCard' : 'desk.onlyChanges')}</p>
    <div class="fields">${field('given', 'desk.given', given)} ${field('family', 'desk.family', family, needsName)}</div>
    <div class="fields">${field('birth_date', 'search.born', person?.birth_date ?? searched.birth_date, true)}
      ${field('number', 'search.number', person ? numberOf(person) : searched.number, true)}</div>
    ${field('address', 'desk.address', person?.address)} ${same.box}
    <div class="row"><button class="main">${words('desk.keep')}</button></div>
  </form>`;
}

/**
 * Stores a name under an MRN. If the hospital knows that with another name, a `box` shows whose it is, so that the clerk
 * can confirm the person. The tick counts only for the MRN that was shown.
 * @param {any} here
 */
export function samePerson(here) {
  const input = h('input', { type: 'checkbox', name: 'same_person' });
  const box = h('div', { class: 'card alarm tight same-person', hidden: true });
  let shownNumber = '';

  /** @param {{ number: string, patient: string }} stated */
  async function showKnown({ number, patient }) {
    /** @type {any[]} */
    const [found, file] = await Promise.all([findPeople(here, { number }), patient && fileOf(here, patient)]);
    const known = [...found.filter((/** @type {any} */ { exact }) => exact), file].filter((each) => each?.name);
    const lines = new Set(known.map((each) => `${each.name} · ${factsOf({ ...each, address: null })}`));
    put(box, h('p', {}, words('desk.knownAs')), [...lines.size ? lines : [words('desk.unnamed')]].map((line) => h('p', {}, h('strong', {}, line))),
      h('label', { class: 'choice' }, input, h('span', {}, words('desk.samePerson'))));
    [shownNumber, input.checked, box.hidden] = [number, false, false];
  }

  /** @type {(stated: any) => Promise<Person>} */
  async function store(stated) {
    const isSame = input.checked && stated.number === shownNumber;
    const stored = await post(here.me, '/v1/patient-names', { ...stated, same_person: isSame }).catch(async (error) => {
      if (error.code?.endsWith('.unconfirmed')) await showKnown(stated);
      throw error;
    });
    say('');
    return stored;
  }
  return { box, store };
}

/**
 * A search, its results, and the way to add somebody who is not among them.
 * @param {any} here
 * @param {string} id
 * @param {(visitor: Visitor) => unknown} choose
 * @param {() => void} begin Called when a search begins.
 */
export function finder(here, id, choose, begin = () => {}) {
  const results = h('div', { class: 'stack results', tabindex: '-1' });
  const search = doing(async (/** @type {HTMLFormElement} */ form) => {
    put(results);
    begin();
    const typed = typedIn(form);
    const people = await findIdentified(here, typed);
    const visitors = await Promise.all(people.map((person) => withFile(here, person)));
    /** @param {Visitor} visitor */
    async function take(visitor) {
      await choose(visitor);
      form.reset();
      put(results);
    }
    function add() {
      put(results, html`<h3>${words('desk.new')}</h3>`, nameForm(here, null, typed, async (person) => take(await withFile(here, person))));
      results.querySelector('input').focus();
    }
    say('');
    put(results, html`<h3>${words(people.length ? 'search.found' : 'search.nobody', { count: people.length })}</h3>
      ${people.length ? html`<ul class="people">${visitors.map((visitor, i) => html`<li>
        <button class="person" @click=${doing(async () => take(visitor))}>
          <span><strong>${nameOf(visitor.person)}</strong><small>${factsOf(visitor.person)}</small>
            ${people[i].merged ? html`<small>${words('desk.merged', { number: people[i].merged })}</small>` : omitted}
            ${people[i].exact ? omitted : html`<small>${words('search.similar')}</small>`}</span>${statusOf(visitor)}
        </button></li>`)}</ul>` : omitted}
      <div class="row"><button class="add-person" @click=${add}>${words(people.length ? 'desk.addOther' : 'desk.add')}</button></div>`);
    results.focus();
  });
  return html`<div class="stack" id=${id}>
    <form class="stack find" id="${id}-form" @submit=${search}>
      ${plainField('name', words('search.name'))}
      <div class="fields">${plainField('birth_date', words('search.born'))} ${plainField('number', words('search.number'))}</div>
      <div class="row"><button class="main">${words('search.find')}</button></div>
    </form>${results}</div>`;
}
