// Draws a letter in front of the page, for patients and for staff. On a phone it fills the screen.
import { dateInFull, listed, words, wordsWith } from '../../words/words.js';
import { nameAndBirth } from '../names.js';
import { drawBlocks } from '../narrative.js';
import { html, omitted } from '../template.js';
import { h, icon } from '../view.js';

/** @typedef {import('./reading.js').Letter} Letter */
/** @typedef {import('./reading.js').Part} Part */
/**
 * @typedef {object} Surroundings What the letter's record adds to it.
 * @property {string} hospital
 * @property {string} chart The name and birth date in the chart; empty if the hospital has not told them.
 * @property {boolean} isOwn Whether the reader is the patient.
 * @property {(part: Part) => unknown} drawOther Draws a part that is a file or an entry.
 * @property {unknown} above
 * @property {unknown} below The actions, and the fold with the data.
 */

const LEVELS = ['h3', 'h4', 'h5', 'h6'];

/** @type {(text: string, level: number) => HTMLElement} */
const drawHeading = (text, level) => h(LEVELS[Math.min(level, LEVELS.length) - 1], {}, text);

// Whether a table only has labels and their values.
/** @type {(rows: import('../../js/markup.js').Cell[][]) => boolean} Under headings such as "Left" and "Right", a cell must stay in its column. */
const isPairs = (rows) => rows.every((row) => row.length === 2 && !row[1].isHeading && row.every((cell) => cell.columns * cell.rows === 1));

/** @type {(text: import('../../js/markup.js').Layout[], level: number) => unknown[]} A heading within a text has this `level`. */
const drawText = (text, level) => text.map((block) => {
  if (typeof block === 'string') return drawBlocks([block]);
  if (Array.isArray(block)) return isPairs(block) ? html`<div class="pairs">${drawBlocks([block])}</div>` : drawBlocks([block]);
  if ('heading' in block) return drawHeading(block.heading, level);
  const items = block.items.map((item) => html`<li>${drawText(item, level)}</li>`);
  return block.start === null ? html`<ul>${items}</ul>` : html`<ol start=${block.start}>${items}</ol>`;
});

/** @type {(parts: Part[], drawOther: Surroundings['drawOther']) => unknown[]} */
function drawParts(parts, drawOther) {
  let level = 0;
  return parts.map((part) => {
    // Screen readers expect no level to be skipped, as it is below a section without a title.
    if (part.heading) return drawHeading(part.heading, level = Math.min(part.level ?? 1, level + 1));
    if (part.text) return drawText(part.text, level + 1);
    return part.remark ? html`<p class="soft">${part.remark}</p>` : drawOther(part);
  });
}

/**
 * Show a letter, and return its dialog.
 * @param {Letter} letter
 * @param {Surroundings} surroundings
 * @returns {HTMLDialogElement}
 */
export function showLetter({ title, moment, patient, authors, warnings, parts }, { hospital, chart, isOwn, drawOther, above, below }) {
  const who = patient.name ? nameAndBirth({ name: patient.name, birth_date: patient.born }) : chart;
  const origin = [hospital, moment ? dateInFull(moment) : words('chart.undated'), authors.length && words('chart.by', { who: listed(authors) })];
  const heading = h('h2', { tabindex: '-1' }, title);
  const dialog = h('dialog', { class: 'letter', 'aria-label': title, onclose: () => dialog.remove() }, html`
    <div class="letter-bar"><button class="close" @click=${() => dialog.close()}>${words('app.close')}</button>
      ${isOwn ? omitted : html`<span class="soft">${chart}</span>`}</div>
    <div class="letterhead">${heading}<p class="soft">${origin.filter(Boolean).join(' · ')}
      ${who ? html`<span class="about">${wordsWith(patient.name ? 'letter.about' : 'letter.filedFor', { who: html`<b>${who}</b>` })}</span>` : omitted}</p></div>
    <div class="letter-text">${warnings.length ? html`<div class="letter-warnings">${icon('alert')}<div>${warnings.map((each) => html`<p>${each}</p>`)}</div></div>` : omitted}
      ${above}${drawParts(parts, drawOther)}</div>
    <div class="letter-foot">${below}</div><div class="heard" role="status"></div>`);
  document.body.append(dialog);
  dialog.showModal();
  heading.focus({ preventScroll: true });
  return dialog;
}
