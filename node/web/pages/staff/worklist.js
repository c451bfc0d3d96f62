// The desk's worklist: two entries side by side, and whether they are one person.
import { get, post } from '../../js/node.js';
import { birthday, hasWords, listed, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { doing, h, say } from '../view.js';
import { FILES, put } from './desk_people.js';
import { numberOf } from './desk_rules.js';

/**
 * @typedef {import('./desk_rules.js').Person & { member: string }} Entry
 * @typedef {{ task: string, kind: string, first: Entry, second: Entry | null, agrees: string[], differs: string[], records: string[],
 *   decisions: string[] }} Task
 */

const WORKLIST = `${FILES}/worklist`;

/**
 * The open tasks. The section stays hidden while there are none.
 * @param {any} here
 * @returns {{ place: HTMLElement, refresh: () => Promise<void> }}
 */
export function worklist(here) {
  const place = h('section', { id: 'worklist', class: 'stack no-print', hidden: true });

  /** @param {{ tasks: Task[], total: number }} open */
  function show({ tasks, total }) {
    place.hidden = !total;
    put(place, html`<h2 tabindex="-1">${words('worklist.title', { total })}</h2>${tasks.map((task) => taskCard(here, task, decide))}`);
  }

  function showFailure() {
    place.hidden = false;
    put(place, html`<p class="card">${words('worklist.failed')}</p>`);
  }

  const refresh = () => get(here.me, WORKLIST).then(show, showFailure);

  /** @type {(task: string, decision: string) => Promise<void>} */
  async function decide(task, decision) {
    try {
      show(await post(here.me, WORKLIST, { task, decision }));
    } catch (error) {
      await refresh();
      throw error;
    }
    say(words('desk.saved'));
    place.querySelector('h2').focus();
  }

  refresh();
  return { place, refresh };
}

/**
 * @param {any} here
 * @param {Task} task
 * @param {(task: string, decision: string) => Promise<void>} decide
 */
function taskCard(here, task, decide) {
  /** @type {(key: string, traits: string[]) => unknown} */
  const traitsLine = (key, traits) => (traits.length ? html`<p>${words(key, { traits: listed(traits.map(traitName)) })}</p>` : omitted);
  return html`<article class="card stack">
    <p>${words(`worklist.kind.${task.kind}`)}</p>
    ${task.second ? sideBySide(here, task, [task.first, task.second]) : html`<p class="ids">${task.first.patient}</p>`}
    ${traitsLine('worklist.agrees', task.agrees)} ${traitsLine('worklist.differs', task.differs)}
    ${task.records.length ? html`<p class="ids">${words('worklist.records', { records: task.records.join(', ') })}</p>` : omitted}
    <div class="row">${task.decisions.map((decision) =>
    html`<button data-decision=${decision} @click=${doing(() => decide(task.task, decision))}>${words(`worklist.decision.${decision}`)}</button>`)}</div>
  </article>`;
}

/** @param {string} trait */
function traitName(trait) {
  const key = `worklist.trait.${trait.toLowerCase().replace(' ', '_')}`;
  return hasWords(key) ? words(key) : trait;
}

/**
 * @param {any} here
 * @param {Task} task
 * @param {Entry[]} entries
 */
function sideBySide({ names }, { kind }, entries) {
  const heads = kind === 'overlay' ? [words('worklist.before'), words('worklist.reported')] : entries.map(({ member }) => names.hospital(member));
  /** @type {(label: string, valueOf: (entry: Entry) => string | null | undefined) => unknown} */
  const row = (label, valueOf) => (entries.some(valueOf)
    ? html`<tr><th scope="row">${words(label)}</th>${entries.map((entry) => html`<td>${valueOf(entry) || '–'}</td>`)}</tr>` : omitted);
  return html`<table>
    <thead><tr><td></td>${heads.map((head) => html`<th scope="col">${head}</th>`)}</tr></thead>
    <tbody>${row('worklist.name', ({ name }) => name)} ${row('worklist.born', ({ birth_date: born }) => born && birthday(born))}
      ${row('worklist.trait.mrn', numberOf)} ${row('worklist.address', ({ address }) => address)}</tbody>
  </table>`;
}
