// The name at the top of each page. It switches between one's own file and those of the people for whom one acts.
import { words } from '../words/words.js';
import { html } from './template.js';
import { present } from './view.js';

/**
 * @param {any} here
 * @param {{ patient: string, scopes: string[] }[]} family
 */
export function showFamily(here, family) {
  const { me, names } = here;
  const everybody = [{ patient: me.did, scopes: null }, ...family];
  /** @param {string} did */
  const nameOf = (did) => names.patientName(did) ?? (did === me.did ? me.name ?? words('acts.me') : names.person(did).name);
  /** @param {KeyboardEvent & { currentTarget: HTMLDetailsElement }} pressed */
  function closeOnEscape({ key, currentTarget: menu }) {
    if (key !== 'Escape') return;
    menu.open = false;
    menu.querySelector('summary')?.focus();
  }
  document.getElementById('top')?.append(...present([html`<details id="family" @keydown=${closeOnEscape}>
    <summary><span class="heard">${words('acts.switch')}</span> <span>${nameOf(here.patient)}</span></summary>
    <ul class="card">${everybody.map(({ patient, scopes }) => html`<li>
      <button class="plain" aria-current=${String(patient === here.patient)} @click=${() => here.actFor(patient, scopes)}>${nameOf(patient)}</button>
    </li>`)}</ul>
  </details>`]));
}
