// The notes on a recall's task. "Not reached" is a note too, and leaves the task open.
import { time, words } from '../../words/words.js';
import { plainField } from '../search.js';
import { html, omitted } from '../template.js';
import { ask, closeDialogs } from '../view.js';
import { trying } from './frame.js';

/** @typedef {{ time: string, by: string | null, text: string, not_reached: boolean }} Note */
/** @typedef {import('./goods.js').Here & { ownName: string | null }} NamedHere */

/**
 * Never "You": others read the printouts and files.
 * @param {NamedHere} here
 * @param {string | null} did
 */
export function staffName({ me, names, ownName }, did) {
  if (!did) return words('recalls.operator');
  return did === me.did ? ownName ?? words('who.person', { end: did.slice(-6) }) : names.person(did).name;
}

/**
 * @param {NamedHere} here
 * @param {Note} note
 */
export function noteWords(here, { time: noted, by, text, not_reached: notReached }) {
  const said = [notReached && words('recalls.tried'), text].filter(Boolean).join(' ');
  return `${time(noted)} · ${staffName(here, by)}: ${said}`;
}

/**
 * @param {import('./recalls.js').Feed} feed
 * @param {import('./recalls.js').Task} task
 * @param {unknown} title says which task the note is about
 */
export function noteButtons(feed, { task, kind, done }, title) {
  const save = trying(async (/** @type {HTMLFormElement} */ form) => {
    await feed.change('/v1/counter/tasks', { task, note: new FormData(form).get('note') });
    closeDialogs();
  });
  function write() {
    ask(words('recalls.note'), html`<form id="task-note" class="stack" @submit=${save}><p>${title}</p>
      ${plainField('note', words('recalls.noteField'), { required: true })}
      <button class="main wide">${words('recalls.saveNote')}</button></form>`);
    /** @type {HTMLElement} */ (document.querySelector('dialog[open] [name=note]')).focus();
  }
  const tried = trying(() => feed.change('/v1/counter/tasks', { task, not_reached: true }));
  return html`<button class="plain add-note" @click=${write}>${words('recalls.note')}</button>
    ${done || ['shelf', 'unnamed'].includes(kind) ? omitted : html`<button class="plain not-reached" @click=${tried}>${words('recalls.notReached')}</button>`}`;
}
