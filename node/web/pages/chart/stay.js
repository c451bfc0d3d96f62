// The panel with which a chart begins: the last stay at another hospital.
import { words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { notesOf, recordOpener, textOpener, titleOf } from './lines.js';

/** @typedef {import('./contents.js').Contents} Contents */
/** @typedef {import('../summary/last_stay.js').Change} Change */

// The kinds of changes to medicines, in the order in which they are shown. summary/last_stay.js explains them.
const KINDS = ['new', 'possiblyNew', 'changed', 'rewritten', 'held', 'stopped', 'unlisted'];
// A longer text would push the medicines off the first screen. It is folded as a whole, because its beginning may mislead.
const COURSE_LETTERS_MAX = 400;

/** @type {(contents: Contents, change: Change) => unknown} */
const changeOf = (contents, { title, value, before, isInferred, records }) => html`<dd><strong>${recordOpener(contents, title, records)}</strong> <span class="dose">${value}</span>${
  before ? html` <span class="note">${words('chart.before', { others: before })}</span>` : omitted}${
  isInferred ? html` <span class="note">${words('chart.asShared')}</span>` : omitted}</dd>`;

/** @param {string} text */
function courseOf(text) {
  if (text.length > COURSE_LETTERS_MAX) return html`<details><summary>${words('chart.course')}</summary><p class="written">${text}</p></details>`;
  return text ? html`<p>${text}</p>` : omitted;
}

/** @param {Contents} contents */
export function lastStayPanel(contents) {
  const { me, names } = contents.file.here;
  // Nobody knows at which hospital a document will be read.
  const stay = contents.summary.lastStay(({ hospital, isOver }) => (contents.isOnPaper ? isOver : hospital !== names.hospital(me.member)));
  if (!stay) return omitted;
  const changes = KINDS.flatMap((kind) => {
    /** @type {Change[]} */
    const same = stay.changes.filter((/** @type {Change} */ each) => each.kind === kind);
    return same.length ? [html`<div data-change=${kind}><dt>${words(`chart.change.${kind}`)}</dt> ${same.map((each) => changeOf(contents, each))}</div> `] : [];
  });
  const letters = stay.letters.map((/** @type {import('./contents.js').Line} */ letter) => textOpener(contents, letter.title, letter));
  return html`<section class="panel" id="last-stay"><header><h2>${titleOf(contents, stay)}, ${stay.date}</h2><p>${stay.value}${notesOf(stay, stay.notes)}</p>${letters}</header>${
    courseOf(stay.course)}${changes.length ? html`<dl>${changes}</dl>` : omitted}</section>`;
}
