// Chooses the patient at the counter by MRN, or by name and birth date. Or chooses a ward.
import { mrnValue } from '../../js/mrn.js';
import { get, post } from '../../js/node.js';
import { words } from '../../words/words.js';
import { nameAndBirth } from '../names.js';
import { plainField } from '../search.js';
import { html, omitted, stateful } from '../template.js';
import { doing, say } from '../view.js';

/** @typedef {{ patient: string | null, name: string | null, birth_date: string | null, number: string | null, exact: boolean }} Match */

/**
 * @param {import('./goods.js').Here} here
 * @param {Pick<import('./till.js').Till, 'scanned' | 'removePatient'>} till
 * @param {() => void} onChosen
 */
export function recipientSearch({ me }, till, onChosen) {
  const fields = [plainField('text', words('counter.patient')), plainField('birth_date', words('search.born'))];
  const place = stateful({ found: /** @type {Match[]} */ ([]) }, ({ found }, update) => {
    /** @param {Match} match */
    function choose({ patient }) {
      place.querySelector('form')?.reset();
      update({ found: [] });
      till.scanned({ text: String(patient), sure: true });
      onChosen();
    }
    const find = doing(async (/** @type {HTMLFormElement} */ form) => {
      const { text, birth_date: born } = Object.fromEntries(new FormData(form));
      const isMrn = /\d/.test(String(text));
      // If nobody is found, the packs must not go to the previous patient.
      till.removePatient();
      /** @type {{ patients: Match[] }} */
      const { patients } = await post(me, '/v1/patient-names/find', { [isMrn ? 'number' : 'name']: text, birth_date: born });
      say(patients.length ? '' : words('counter.nobodyFound'), true);
      // A match without a `patient` has no chart, and one that is not `exact` is only similar. Neither is chosen
      // unseen.
      if (patients.length === 1 && patients[0].patient && patients[0].exact) choose(patients[0]);
      else update({ found: patients });
    });
    const line = (/** @type {Match} */ match) => html`<li><span>${match.name && nameAndBirth(match)} <span class="soft">${mrnValue(match.number)}</span></span>${
      match.patient ? html`<button @click=${() => choose(match)}>${words('counter.choose')}</button>` : html`<small class="no-chart">${words('counter.noChart')}</small>`}</li>`;
    return html`<form id="find-recipient" @submit=${find}>${fields}<button>${words('search.find')}</button></form>${
      found.length ? html`<ul class="lines" id="recipients">${found.map(line)}</ul>` : omitted}`;
  });
  return place;
}

/**
 * @param {import('./goods.js').Here} here
 * @param {import('./till.js').Till} till
 * @param {() => void} onChosen
 */
export async function wardChoice({ me }, till, onChosen) {
  // These are only suggestions, so the counter opens without them.
  /** @type {{ wards: string[] }} */
  const { wards } = await get(me, '/v1/counter/wards').catch(() => ({ wards: [] }));
  const choose = doing(async (/** @type {HTMLFormElement} */ form) => {
    const typed = String(new FormData(form).get('ward')).trim();
    till.chooseWard(wards.find((ward) => ward.toLowerCase() === typed.toLowerCase()) ?? typed);
    form.reset();
    onChosen();
  });
  return html`
    <form id="choose-ward" class="scan" @submit=${choose}>
      <label class="field">${words('counter.ward')}<input name="ward" list="wards" maxlength="128" autocomplete="off"></label>
      <datalist id="wards">${wards.map((ward) => html`<option value=${ward}></option>`)}</datalist>
      <button>${words('counter.choose')}</button>
    </form>`;
}
