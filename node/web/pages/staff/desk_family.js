// The desk adds a child or a dependant to somebody's account. They get a file without a key, and need no phone.
import { parseDid, random, unhex } from '../../js/bytes.js';
import { Trouble } from '../../js/errors.js';
import { bodyOf } from '../../js/ledger.js';
import { get, ledgerNowS, nowS, post } from '../../js/node.js';
import { signLast } from '../../js/office.js';
import { day, words, wordsWith } from '../../words/words.js';
import { html } from '../template.js';
import { doing, h, say } from '../view.js';
import { factsOf, fileOf, FILES, finder, nameOf, put, typedIn } from './desk_people.js';
import { dayOfAge, isChild } from './desk_rules.js';
import { checkFields, groundFields, needsSecond, noteCheck } from './unclaimed.js';

/** @typedef {import('./desk_rules.js').Person} Person */

// How long the signed appointment may take to commit.
const LIFETIME_S = 600;
const SCOPES = ['read', 'consent', 'care-team'];

/**
 * A line for each guardian whom this hospital has confirmed.
 * @param {import('./desk_rules.js').PatientFile | null} file
 */
export const guardianLines = (file) => (file?.guardians ?? []).map(({ guardian, name, until }) =>
  html`<p class="no-print">${words('family.guardian', { who: name ?? words('who.person', { end: guardian.slice(-6) }), day: day(until) })}</p>`);

/**
 * Find or type the child, then confirm once.
 * @param {any} here
 * @param {import('./desk_people.js').Visitor} parent
 */
export function familySteps(here, { person: parent, file: parentsFile }) {
  // This is the error code with which the hospital refuses every new chart without a key, if it does. With
  // 'registration.version', the network has no such charts at all. With any other, an existing one can still be added.
  const obstacle = parentsFile?.no_new_files;
  if (obstacle === 'registration.version') return html`<p class="card alarm">${words('trouble.registration.version')}</p>`;
  const place = h('div', { class: 'stack', tabindex: '-1' });
  /** @param {import('./desk_people.js').Visitor} child */
  function choose({ person, file }) {
    if (file && !file.unclaimed) throw new Trouble('visitor.own_account', 'only the patient can delegate');
    if (!file && obstacle) throw new Trouble(obstacle, 'the child needs a new file');
    put(place, html`<p><strong>${nameOf(person)}</strong><br><span class="soft">${factsOf(person)}</span></p>`,
      file?.second_member_needed ? needsSecond() : appointment(here, parent, person, place, parentsFile?.private_from_age));
    place.focus();
  }
  put(place, obstacle ? html`<p class="card alarm">${words(`trouble.${obstacle}`)} ${words('family.onlyWithFile')}</p>`
    : html`<p>${words('family.find')}</p>`, finder(here, 'find-child', choose));
  return place;
}

/**
 * @param {any} here
 * @param {Person} parent
 * @param {Person} child
 * @param {HTMLElement} place Where the result is shown.
 * @param {number} [age] From which a child's sensitive topics are closed to parents.
 */
function appointment(here, parent, child, place, age) {
  const { me, network } = here;
  const names = { parent: nameOf(parent), child: nameOf(child) };
  const today = new Date(nowS() * 1000).toISOString().slice(0, 10);
  const isMinor = isChild(child.birth_date, today);
  const appoint = doing(async (/** @type {HTMLFormElement} */ form) => {
    const untilS = Date.parse(`${typedIn(form).until}T00:00`) / 1000;
    if (!(untilS > nowS())) throw new Trouble('delegation.period_over', 'the day is over');
    say(words('app.signing'));
    // This finds the file if there is one, and refuses if the patient has objected.
    const { patient } = await post(me, FILES, { numbers: [child.number] });
    const { member, service_key: key } = await get(me, '/v1/status');
    const { other_charts_at: others } = await fileOf(here, patient);
    await noteCheck(here, patient, String(parent.patient), form);
    const args = { patient: parseDid(patient), delegate: parseDid(parent.patient), scopes: SCOPES, until_s: untilS };
    const about = { nonce: random(16), untilS: ledgerNowS() + LIFETIME_S, payer: member, signers: [unhex(key)] };
    await signLast(me, network, bodyOf(network, { ...about, method: 'identity.appoint_guardian', args }), []);
    say('');
    put(place, html`<p id="appointed">${wordsWith('family.done', { ...names, child: h('strong', {}, names.child), day: day(untilS * 1000) })}</p>
      <p>${others ? words('desk.notCovered', { hospitals: here.names.hospitals(others) }) : ''} ${words('family.onlyHere')}</p>
      <p>${words('family.next', names)}</p>`);
    place.focus();
  });
  return html`<form class="stack" id="parent" @submit=${appoint}>
    <p>${words('family.may', names)} ${age === undefined || !isMinor ? '' : words('family.private', { age })}</p>
    <label class="field">${words('family.until')}<span class="soft">${words('family.untilHint')}</span>
      <input type="date" name="until" required value=${dayOfAge(child.birth_date, today)}></label>
    ${isMinor ? checkFields(here, ['birth-certificate', 'court-order']) : groundFields(here)}
    <div class="row"><button class="main" id="appoint">${words('family.appoint', names)}</button></div>
  </form>`;
}
