// Help for patients: short answers that lead to the right page, whom to ask, and the hospital's privacy notice.
import { words } from '../words/words.js';
import { html, omitted } from './template.js';

/** Each question, with the page that does what it asks for. */
const QUESTIONS = { looked: 'seen', stop: 'allowed', private: 'private', wrong: 'records', add: 'records', lost: 'openers', along: 'take', object: 'register' };

/** @param {any} here */
export function show({ names, offers, hospitals: { member, notice } }) {
  const [hospital, contact] = [names.hospital(member), names.contact(member)];
  return html`<h1>${words('page.help')}</h1><p class="lead">${words('help.lead')}</p>
    <div class="stack">
      <div class="card stack">${Object.entries(QUESTIONS).map(([name, page]) => html`
        <details><summary>${words(`help.${name}`)}</summary>
          <p>${words(`help.${name}.answer`)} ${offers(page) ? html`<a href="#${page}">${words(`page.${page}`)}</a>` : omitted}</p></details>`)}</div>
      <section class="card tight" id="contact"><h2>${hospital}</h2>
        <p>${contact ?? words('help.noContact')}</p>
        <p>${notice ? html`<a id="notice" href=${notice} rel="noreferrer">${words('help.notice')}</a>` : words('help.noNotice')}</p></section>
    </div>`;
}
