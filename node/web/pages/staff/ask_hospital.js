// The desk names a hospital at which the patient has been treated, and the node asks it for their chart.
import { get, post } from '../../js/node.js';
import { words } from '../../words/words.js';
import { html } from '../template.js';
import { doing, say } from '../view.js';
import { FILES } from './desk_people.js';

/**
 * One button for each other hospital.
 * @param {any} here
 * @param {string} patient
 * @param {() => unknown} onAsked
 */
export function hospitalsToAsk({ me, names, hospitals }, patient, onAsked) {
  /** @type {{ member: string }[]} */
  const all = hospitals.hospitals;

  /** @param {string} member */
  async function ask(member) {
    const { outcome } = await post(me, `${FILES}/discoveries`, { patient, member });
    /** @type {{ tasks: import('./worklist.js').Task[] }} */
    const { tasks } = outcome === 'none' ? await get(me, `${FILES}/worklist`, { patient }) : { tasks: [] };
    const isSeparated = tasks.some(({ kind, second }) => kind.startsWith('separated') && second?.member === member);
    await onAsked();
    say(words(`askHospital.outcome.${isSeparated ? 'separated' : outcome}`, { hospital: names.hospital(member) }));
  }

  return html`<p>${words('askHospital.hint')}</p>
    <div class="row">${all.filter(({ member }) => member !== hospitals.member).map(({ member }) =>
    html`<button data-ask=${member} @click=${doing(() => ask(member))}>${names.hospital(member)}</button>`)}</div>`;
}
