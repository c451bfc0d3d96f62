// The desk's two parts in an activation: one hospital checks who owns the account, and the other posts the code or hands it over.
//
// By an activation, a patient adds an unclaimed chart to her account at another hospital (pages/elsewhere.js). In a
// task, `first` is the chart here, and `second` that account. A 'hand_over' has its `code` only after the ID check.
import { words, wordsWith } from '../../words/words.js';
import { endOfCode } from '../codes.js';
import { nameAndBirth } from '../names.js';
import { html } from '../template.js';
import { ask, doing, h, say } from '../view.js';
import { nameOf } from './desk_people.js';
import { checkFields, noteCheck } from './unclaimed.js';

/**
 * @param {any} here
 * @param {import('./desk_rules.js').Person} person
 * @param {() => Promise<unknown>} done
 * @param {string} account theirs, here or at another hospital
 */
export function ownerCheck(here, person, done, account = String(person.patient)) {
  const warning = account === person.patient ? 'activation.why' : 'unclaimed.onlyGuard';
  const record = doing(async (/** @type {HTMLFormElement} */ form) => {
    await noteCheck(here, String(person.patient), account, form);
    await done();
    say(words('desk.saved'));
  });
  return html`<form class="stack" id="owner-check" @submit=${record}>
    <ol class="steps tight">
      <li>${wordsWith('desk.identity', { who: h('strong', {}, nameAndBirth({ ...person, name: nameOf(person) })) })}</li>
      <li>${wordsWith('desk.compare', { end: endOfCode(account) })}</li>
    </ol>
    ${checkFields(here, ['photo-id'], warning)}
    <div class="row"><button class="main">${words('desk.confirm')}</button></div></form>`;
}

/**
 * The ID check of a patient who has asked for this chart, and then her code.
 * @param {any} here
 * @param {import('./worklist.js').Task} task
 * @param {() => Promise<unknown>} refresh
 */
export function handOverCard(here, { first, second, code }, refresh) {
  const step = code
    ? html`<p>${words('activation.handOver', { page: words('page.elsewhere') })}</p><p class="letter-code">${code}</p>`
    : ownerCheck(here, first, refresh, String(second?.patient));
  return html`<article class="card stack" data-kind="hand_over">
    <p>${words('worklist.kind.hand_over', { hospital: here.names.hospital(second?.member) })}</p>${step}</article>`;
}

/**
 * Show the letter of a task in front of the page. Only the letter is printed.
 * @param {any} here
 * @param {import('./worklist.js').Task} task
 */
export function showLetter({ names }, { first, second, code }) {
  const places = { hospital: names.hospital(first.member), home: names.hospital(second?.member), page: words('page.elsewhere') };
  ask(words('letter.title'), html`<article class="letter" id="code-letter"><div class="stack">
      <p><strong>${nameOf(first)}</strong><br>${first.address}</p>
      <h3>${words('letter.heading', places)}</h3>
      <p>${words('activation.asked', places)}</p>
      <p class="letter-code">${code}</p>
      <p>${words('activation.notYou')} ${names.contact(first.member)}</p></div></article>
    <div class="row"><button class="main" @click=${() => print()}>${words('letter.print')}</button></div>`);
}
