// Files without a key at the desk: the letter with their code, and the check before one is given away.
import { post } from '../../js/node.js';
import { words } from '../../words/words.js';
import { codeImage } from '../codes.js';
import { plainField } from '../search.js';
import { html, omitted } from '../template.js';
import { choice } from '../view.js';
import { factsOf, FILES, nameOf, typedIn } from './desk_people.js';

/**
 * The clerk's name, unless the hospital's login proves it.
 * @param {any} here
 */
export const clerkField = ({ me }) => (me.isByLogin ? omitted : plainField('by', words('unclaimed.clerk'), { required: true }));

/**
 * The warning, and the fields that say who has checked the person, and by what.
 * @param {any} here
 * @param {string[]} kinds
 */
export const checkFields = (here, kinds, warning = 'unclaimed.onlyGuard') =>
  evidenceFields(here, [...kinds, 'known-to-staff', 'other'].map((kind) => [kind, kind]), warning);

/**
 * The same for an adult's guardian, who must show a legal ground.
 * @param {any} here
 */
export const groundFields = (here) =>
  evidenceFields(here, [['court-order', 'court-order'], ['other', 'like-document'], ['signed-form', 'signed-form']], 'unclaimed.onlyGuard');

/**
 * @param {any} here
 * @param {string[][]} choices Each has the evidence that is stored, and the name of its words.
 * @param {string} warning
 */
const evidenceFields = (here, choices, warning) => html`<p class="card alarm only-guard">${words(warning)}</p>
  <fieldset><legend>${words('unclaimed.seen')}</legend>
    ${choices.map(([evidence, name]) => choice('evidence', evidence, words(`unclaimed.seen.${name}`)))}</fieldset>
  ${clerkField(here)}`;

/**
 * Store what a form with `checkFields` says.
 * @param {any} here
 * @param {string} patient
 * @param {string} key The patient's new key or the parent, as a DID.
 * @param {HTMLFormElement} form
 */
export function noteCheck({ me }, patient, key, form) {
  const { evidence, by = '' } = typedIn(form);
  return post(me, `${FILES}/checks`, { patient, key, evidence, by });
}

export const needsSecond = () => html`<p class="card alarm" role="alert">${words('unclaimed.second')}</p>`;

/**
 * A letter whose code opens the page on which a patient claims their file. It is no secret: the claim needs the desk.
 * @param {any} here
 * @param {import('./desk_rules.js').Person} person
 * @param {import('./desk_rules.js').PatientFile} file
 */
export async function letter({ names, hospitals }, person, { patient, pages }) {
  if (!pages) return html`<p class="card alarm" role="alert">${words('letter.noPages')}</p>`;
  const [link, hospital] = [`${pages}/#register/${encodeURIComponent(patient)}`, names.hospital(hospitals.member)];
  return html`<p class="no-print">${words('letter.hint')}</p>
    <article class="letter" id="letter" data-link=${link}>
      <div class="stack"><div><h4>${words('letter.heading', { hospital })}</h4>
        <p><strong>${nameOf(person)}</strong></p><p class="soft">${factsOf({ ...person, address: null })}</p></div>
        <ol class="steps tight">${['scan', 'key', 'desk'].map((step) => html`<li>${words(`letter.step.${step}`)}</li>`)}</ol>
        <p class="soft">${words('letter.until')} ${names.contact(hospitals.member)}</p></div>
      ${await codeImage(link, words('letter.code'))}
    </article>
    <div class="row"><button class="main" @click=${() => print()}>${words('letter.print')}</button></div>`;
}
