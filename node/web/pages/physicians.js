// How a patient finds a physician: by name, or by the code that they gave her.
import { encodeDid, parseDid } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { get, post } from '../js/node.js';
import { words } from '../words/words.js';
import { plainField } from './search.js';
import { html } from './template.js';
import { doing, h, present, say } from './view.js';

/**
 * The practitioner whose code somebody gave.
 * @param {any} me
 * @param {string} code
 * @returns {Promise<string>}
 */
export async function findPractitioner(me, code) {
  const did = encodeDid(parseDid(code));
  const { kind } = await get(me, `/v1/people/${did}`).catch((error) => {
    if (error.status === 403 || error.status === 404) return {}; // A patient, or nobody.
    throw error;
  });
  if (kind !== 'practitioner') throw new Trouble('identity.not_practitioner', 'a consent for them would let nobody read');
  return did;
}

/**
 * The physicians with a name, and a sentence about the `outcome`. One is the `only` match if no other can be missing.
 * @param {any} here
 * @param {string} name
 */
export async function findPhysicians({ me, names }, name) {
  /** @type {{ physicians: { did: string }[], limit_reached: boolean }} */
  const { physicians, limit_reached: isLimitReached } = await post(me, '/v1/practitioners/find', { name });
  const dids = physicians.map(({ did }) => did);
  await names.look(dids);
  const outcome = isLimitReached ? words('byName.limit') : words(dids.length ? 'byName.found' : 'byName.nobody', { count: dids.length });
  return { dids, only: dids.length === 1 && !isLimitReached ? dids[0] : null, outcome };
}

/**
 * A field of a larger form, with a button of its own.
 * @param {string} name
 * @param {string} label
 * @param {(form: any) => unknown} act
 * @param {unknown} field
 */
export function withButton(name, label, act, field) {
  const button = h('button', { type: 'button', class: 'take', onclick: doing((/** @type {HTMLButtonElement} */ { form }) => act(form)) }, label);
  /**
   * Scanners end a code with Enter, which would send the whole form.
   * @param {KeyboardEvent & { target: HTMLInputElement }} pressed
   */
  function onkeydown(pressed) {
    if (pressed.key !== 'Enter' || pressed.target.name !== name) return;
    pressed.preventDefault();
    button.click();
  }
  return h('div', { class: 'stack', id: `by-${name}`, onkeydown }, field, button);
}

/**
 * The `fields` of the search. While the form `hasName`, nobody is chosen for that name: it must `search` instead of sign.
 * @param {any} here
 * @param {(form: any, did: string) => void} choose
 */
export function physicianSearch(here, choose) {
  const { names } = here;
  const found = h('div', { class: 'stack physicians' });
  /** @param {any} form */
  async function search(form) {
    found.replaceChildren();
    const field = form.elements.physician;
    const { dids, only, outcome } = await findPhysicians(here, field.value);
    /** @param {string} did */
    function take(did) {
      field.value = '';
      choose(form, did);
    }
    if (only) return take(only);
    /** @param {string} did */
    const labelOf = (did) => words('byName.choose', names.person(did));
    found.replaceChildren(...present(dids.map((did) => html`<p>
      <button type="button" class="wide" @click=${doing(() => take(did))}>${labelOf(did)}</button></p>`)));
    return say(outcome);
  }
  const nameField = plainField('physician', words('byName.name'), { hint: words('byName.hint') });
  /** @param {any} form */
  const hasName = (form) => Boolean(form.elements.physician.value.trim());
  return { fields: [withButton('physician', words('byName.find'), search, nameField), found], hasName, search };
}
