// What a patient can do about an access that seems wrong: write to the hospital, and keep the proof.
import { proven } from '../js/ledger.js';
import { words } from '../words/words.js';
import { personOf } from './activity/person.js';
import { complain, prepare } from './request_forms.js';
import { html, omitted } from './template.js';
import { doing, save, say } from './view.js';

/**
 * @param {any} here
 * @param {string} transaction
 */
async function saveReceipt({ me, verify }, transaction) {
  save((await proven(me, await verify(), transaction)).receipt, `caretrace-${transaction.slice(0, 12)}.receipt`);
  say(words('wrong.saved'));
}

/**
 * @param {any} here
 * @param {import('./activity/visits.js').Line} line an access, or an emergency
 */
export async function seemsWrong(here, line) {
  await prepare();
  const { names, offers } = here;
  const { member, transaction, practitioner } = line;
  const { name, about } = line.actor ? personOf(names, line) : names.person(practitioner);
  const [contact, reference] = [names.contact(member), transaction?.slice(0, 12) ?? line.line];
  const hasProof = Boolean(transaction) || line.seal !== null;
  const keep = doing(() => (transaction ? saveReceipt(here, transaction) : here.looks.saveProof(line)));
  complain(here, { member, who: [name, about].filter(Boolean).join(', '), time: line.time, reference }, html`
    ${contact ? html`<p class="soft">${words('wrong.contact', { contact })}</p>` : omitted}
    <details><summary>${words('wrong.more')}</summary><div class="stack">
      <p>${words('wrong.number')}: <span class="code">${reference}</span></p>
      <p>${words(hasProof ? 'wrong.keep' : 'wrong.notSealed')}</p>
      <div class="row">
        ${hasProof ? html`<button @click=${keep}>${words('wrong.save')}</button>` : omitted}
        ${line.origin !== 'ehr' && offers('allowed') ? html`<a class="button" href="#allowed">${words('wrong.stop')}</a>` : omitted}
      </div></div></details>`);
}
