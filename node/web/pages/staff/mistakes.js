// The forms with which an officer marks lines of the log, or a whole delivery, as mistaken.
import { Trouble } from '../../js/errors.js';
import { number, words } from '../../words/words.js';
import { deedOf } from '../looks.js';
import { html, omitted } from '../template.js';
import { doing, say } from '../view.js';
import { askNode, field } from './officer.js';
import { chosenIn, table, when } from './table.js';

/**
 * A table whose rows have boxes, and a reason for marking the chosen ones.
 * @param {any} here
 * @param {Element} rows
 * @param {(chosen: string) => object} questionOf
 * @param {() => Promise<unknown>} showAgain
 */
export function markingForm(here, rows, questionOf, showAgain) {
  const mark = doing(async (/** @type {HTMLFormElement} */ form) => {
    const [typed, chosen] = [new FormData(form), new Set(chosenIn(form))];
    if (!chosen.size) throw new Trouble('marking.none', 'nothing is chosen');
    // `own` counts the officer's own accesses, which only a deputy can mark.
    const done = { marked: 0, own: 0 };
    for (const each of chosen) {
      const { marked, own } = await askNode(here, 'mistake', { ...questionOf(each), reason: typed.get('reason'), by: typed.get('by') ?? '' });
      Object.assign(done, { marked: done.marked + marked, own: done.own + own });
      // If a later one fails, the next press must not send this one again.
      for (const box of form.querySelectorAll('input')) if (box.value === each) box.checked = false;
    }
    await showAgain();
    say(words(done.own ? 'mistake.doneButOwn' : 'mistake.done', { marked: number(done.marked), own: number(done.own) }), done.own > 0);
  });
  return html`<form id="mistake" class="stack" @submit=${mark}>${rows}
    <div class="card stack">
      <h2>${words('mistake.title')}</h2><p>${words('mistake.final')}</p>
      <div class="fields">
        ${field('reason', words('mistake.reason'), { required: true })}
        ${here.me.isByLogin ? omitted : field('by', words('unusual.name'), { required: true, maxlength: 200 })}
        <p><button class="grave" id="mark">${words('mistake.mark')}</button></p>
      </div>
    </div>
  </form>`;
}

/**
 * The lines of a patient that this hospital's systems have reported, each with a box. They are folded away.
 * @param {any} here
 * @param {string} patient
 * @param {any[]} looks
 * @param {() => Promise<unknown>} showAgain
 */
export function lineMarks(here, patient, looks, showAgain) {
  // The source 'caretrace-offices' has what the desk and the officers did in CareTrace, which no other system reported.
  const lines = looks.filter(({ origin, member, source, mistaken }) =>
    origin === 'ehr' && member === here.me.member && !source.endsWith('caretrace-offices') && !mistaken);
  if (!lines.length) return null;
  const rows = table(['table.when', 'table.who', 'table.what', 'mistake.line'].map((title) => words(title)), lines.map((each) => ({
    cells: [
      html`<label class="pick"><input type="checkbox" name="line" value=${each.line}>${when(each.time)}</label>`,
      each.actor_name ?? words('officer.unnamed'), deedOf(each), html`<span class="code">${each.line}</span>`,
    ],
  })));
  return html`<details id="lines" class="no-print"><summary>${words('mistake.lines')}</summary>
    ${markingForm(here, rows, (line) => ({ patient, line }), showAgain)}</details>`;
}
