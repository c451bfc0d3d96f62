// The desk's two parts in an activation by letter: one hospital checks who owns the account, and the other posts the code.
import { words, wordsWith } from '../../words/words.js';
import { endOfCode } from '../codes.js';
import { nameAndBirth } from '../names.js';
import { html } from '../template.js';
import { ask, doing, h, say } from '../view.js';
import { nameOf } from './desk_people.js';
import { checkFields, noteCheck } from './unclaimed.js';

/**
 * @param {any} here
 * @param {import('./desk_rules.js').Person} person who has an account
 * @param {() => Promise<unknown>} done
 */
export function ownerCheck(here, person, done) {
  const account = String(person.patient);
  const record = doing(async (/** @type {HTMLFormElement} */ form) => {
    await noteCheck(here, account, account, form);
    await done();
    say(words('desk.saved'));
  });
  return html`<form class="stack" id="owner-check" @submit=${record}>
    <ol class="steps tight">
      <li>${wordsWith('desk.identity', { who: h('strong', {}, nameAndBirth({ ...person, name: nameOf(person) })) })}</li>
      <li>${wordsWith('desk.compare', { end: endOfCode(account) })}</li>
    </ol>
    ${checkFields(here, ['photo-id'], 'activation.why')}
    <div class="row"><button class="main">${words('desk.confirm')}</button></div></form>`;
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
