// The desk's worklist: two entries side by side, and whether they are one person.
//
// A task is any question that the node has for the desk about the chart `first`, or about that and `second`.
// `WorklistTask` in caretrace/answers/worklist.py explains each `kind` and its `decisions`. Here:
// * 'hand_over', and a task with a `code`: a patient wants this chart in her account elsewhere (activation.js).
// * `unassigned` are records that may be either person's, after a wrong merge or a 'moved_visit'.
// * `form` is a consent form or a flag in its own words, and `value` its status. `step` says what it withholds meanwhile.
// * `outdated`: a match rested on details that have changed since.
// * 'overlay' and 'message': another name or birth date has come under an MRN. `second` has what was reported.
import { get, post } from '../../js/node.js';
import { birthday, hasWords, listed, time, words } from '../../words/words.js';
import { html, omitted, stateful } from '../template.js';
import { choice, doing, h, question, say } from '../view.js';
import { handOverCard, showLetter } from './activation.js';
import { factsOf, FILES, nameOf, put } from './desk_people.js';
import { numberOf } from './desk_rules.js';

/**
 * @typedef {import('./desk_rules.js').Person & { member: string }} Entry
 * @typedef {{ title: string, day: string | null, time: string }} Scan
 * @typedef {{ task: string, kind: string, first: Entry, second: Entry | null, agrees: string[], differs: string[], records: string[],
 *   decisions: string[], code?: string, source?: string, until?: string, outdated?: boolean,
 *   form?: string, value?: string, step?: string, scans?: Scan[], unassigned?: { record: string, category: string, time: string }[] }} Task
 */

const WORKLIST = `${FILES}/worklist`;
/** @type {Record<string, string[]>} The columns of the kinds that do not compare two hospitals' entries. */
const HEADS = { overlay: ['before', 'reported'], message: ['before', 'reported'], guardian_ground: ['patient', 'guardian'] };
/** @type {Record<string, string>} The kinds whose records were not withdrawn. */
const RECORDS_WORDS = { taken_back: 'worklist.records.taken_back' };
// A task may be on the page twice, so its id cannot name its question.
let questions = 0;

/** @typedef {(task: string, decision: string, more?: object) => Promise<void>} Decide */

/**
 * The open tasks. The section stays hidden while there are none.
 * @param {any} here
 * @param {() => unknown} onDecided
 */
export function worklist(here, onDecided) {
  return taskList(here, 'worklist', {}, (total) => html`<h2 tabindex="-1">${words('worklist.title', { total })}</h2>`, onDecided);
}

/**
 * The part of a patient's card with their other charts and possible duplicates.
 * @param {any} here
 * @param {string} patient
 * @param {(decision: string) => unknown} onDecided
 */
export function chartLinks(here, patient, onDecided) {
  return taskList(here, 'chart-links', { patient }, () => html`<h3 tabindex="-1">${words('worklist.ofChart')}</h3>`, onDecided);
}

/**
 * @param {any} here
 * @param {string} id
 * @param {{ patient?: string }} query
 * @param {(total: number) => unknown} heading
 * @param {(decision: string) => unknown} onDecided
 * @returns {{ place: HTMLElement, refresh: () => Promise<void> }}
 */
function taskList(here, id, query, heading, onDecided) {
  const place = h('section', { id, class: 'tasks stack no-print', hidden: true });

  /** @param {{ tasks: Task[], total: number }} open */
  function show({ tasks, total }) {
    place.hidden = !total;
    const cards = tasks.map((task) => (task.kind === 'hand_over' ? handOverCard(here, task, refresh) : taskCard(here, task, tasks, decide)));
    put(place, html`${heading(total)}${cards}`);
  }

  function showFailure() {
    place.hidden = false;
    put(place, html`<p class="card">${words('worklist.failed')}</p>`);
  }

  const refresh = () => get(here.me, WORKLIST, query).then(show, showFailure);

  /** @type {Decide} */
  async function decide(task, decision, more = {}) {
    try {
      show(await post(here.me, WORKLIST, { ...query, task, decision, ...more }));
    } catch (error) {
      await refresh();
      throw error;
    }
    await onDecided(decision);
    say(words('desk.saved'));
    place.querySelector('[tabindex]').focus();
  }

  refresh();
  return { place, refresh };
}

/**
 * @param {any} here
 * @param {Task} task
 * @param {Task[]} tasks all that are shown
 * @param {Decide} decide
 */
function taskCard(here, task, tasks, decide) {
  if (task.outdated && !task.second?.name) return outdatedLinkCard(here, task, decide);
  /** @type {(key: string, traits: string[]) => unknown} */
  const traitsLine = (key, traits) => (traits.length ? html`<p>${words(key, { traits: listed(traits.map(traitName)) })}</p>` : omitted);
  // Another hospital may have several candidates for one patient.
  const rivals = tasks.filter(({ kind, first, second }) => kind === 'match' && first.patient === task.first.patient && second?.member === task.second?.member);
  const place = rivals.indexOf(task) + 1;
  return html`<article class="card stack" data-kind=${task.kind}>
    <p>${words(`worklist.kind.${task.kind}`, { day: task.until && time(task.until) })}</p>
    ${task.form ? html`<p class="form"><strong>${task.form}</strong>${task.value ? ` · ${words('worklist.value', { value: task.value })}` : ''}</p>` : omitted}
    ${hasWords(`worklist.step.${task.step}`) ? html`<p>${words(`worklist.step.${task.step}`)}</p>` : omitted}
    ${task.source && task.source !== task.form ? html`<p class="soft">${words('worklist.source', { source: task.source })}</p>` : omitted}
    ${place && rivals.length > 1 ? html`<p>${words('worklist.rivals', { place, total: rivals.length, hospital: here.names.hospital(task.second?.member) })}</p>` : omitted}
    ${task.second || task.first.number ? sideBySide(here, task, [task.first, ...task.second ? [task.second] : []]) : html`<p class="ids">${task.first.patient}</p>`}
    ${traitsLine('worklist.agrees', task.agrees)} ${traitsLine('worklist.differs', task.differs)}
    ${task.scans ? scanList(task.scans, task.records.length) : task.records.length ? html`<p class="ids">${words(RECORDS_WORDS[task.kind] ?? 'worklist.records', { records: task.records.join(', ') })}</p>` : omitted}
    ${task.code ? html`<div class="row"><button class="main show-letter" @click=${() => showLetter(here, task)}>${words('activation.show')}</button></div>` : omitted}
    ${task.unassigned ? assignmentForm(task, decide) : decisionButtons(here, task, decide)}
  </article>`;
}

/** @type {(scans: Scan[], total: number) => unknown} The node names only the first ones. */
const scanList = (scans, total) => html`<ul class="scans">${scans.map(({ title, day, time: arrived }) => html`
  <li>${title || words('worklist.untitledScan')} · ${day ? birthday(day) : words('worklist.arrived', { time: time(arrived) })}</li>`)}
  ${total > scans.length ? html`<li>${words('worklist.moreScans', { count: total - scans.length })}</li>` : omitted}</ul>`;

/**
 * The other hospital no longer tells a name, so nobody can say that both are one person.
 * @param {any} here
 * @param {Task} task
 * @param {Decide} decide
 */
const outdatedLinkCard = (here, task, decide) => html`<article class="card stack" data-kind=${task.kind}>
  <p>${words('worklist.outdated', { hospital: here.names.hospital(task.second?.member) })}</p>
  ${sideBySide(here, task, [task.first])}
  ${decisionButtons(here, { ...task, decisions: ['end'] }, decide)}
</article>`;

/**
 * For each record, the choice between both people. Only for a moved visit has the EHR chosen already.
 * @param {Task} task
 * @param {Decide} decide
 */
function assignmentForm({ task, kind, first, second, unassigned = [] }, decide) {
  const hasMoved = kind === 'moved_visit';
  const assign = doing((/** @type {HTMLFormElement} */ form) => {
    const theirs = [...new FormData(form)].filter(([, whose]) => whose === 'second').map(([record]) => record);
    return decide(task, hasMoved && !theirs.length ? 'staying' : 'done', { of_second: theirs });
  });
  const people = Object.entries({ first, second: second ?? first });
  return html`<form class="stack" @submit=${assign}>${unassigned.map(({ record, category, time: arrived }) => html`
    <fieldset><legend>${hasWords(`kind.${category}`) ? words(`kind.${category}`) : category} · ${time(arrived)} · ${record.slice(0, 10)}</legend>
      ${people.map(([whose, entry]) => choice(record, whose, `${nameOf(entry)} (${factsOf({ ...entry, address: null })})`, null, hasMoved && whose === 'second'))}</fieldset>`)}
    <div class="row"><button class="main">${words('worklist.assign')}</button></div></form>`;
}

/**
 * The possible decisions. One that has a question, as `worklist.sure.DECISION`, is confirmed with names and birth dates.
 * @param {any} here
 * @param {Task} task
 * @param {Decide} decide
 */
function decisionButtons({ names }, { task, kind, first, second, decisions }, decide) {
  /** @type {(key: string) => string} A kind of task may have its own wording. */
  const keyOf = (key) => (hasWords(`${key}.${kind}`) ? `${key}.${kind}` : key);
  /** @param {Entry} entry */
  const describe = (entry) => `${nameOf(entry)} (${[factsOf({ ...entry, address: null }), names.hospital(entry.member)].filter(Boolean).join(' · ')})`;
  const id = `decision-${questions += 1}`;
  const buttons = stateful({ chosen: '' }, ({ chosen }, update) => {
    /** @param {string} decision */
    async function choose(decision) {
      if (!hasWords(keyOf(`worklist.sure.${decision}`))) return decide(task, decision);
      update({ chosen: decision });
      // The focus goes to the question, so that a second Enter confirms nothing.
      return /** @type {HTMLElement} */ (buttons.querySelector('[tabindex], button')).focus();
    }
    const isBlind = chosen === 'same' && second && !second.name && !second.number;
    if (!chosen) {
      return html`<div class="row">${decisions.map((decision) =>
        html`<button data-decision=${decision} @click=${doing(() => choose(decision))}>${words(keyOf(`worklist.decision.${decision}`))}</button>`)}</div>`;
    }
    const places = { first: describe(first), second: describe(second ?? first), hospital: second && names.hospital(second.member) };
    return question(id, words(isBlind ? 'worklist.sure.nameless' : keyOf(`worklist.sure.${chosen}`), places), words('worklist.confirm'),
      doing(() => decide(task, chosen)), () => choose(''));
  });
  return buttons;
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
function sideBySide({ names }, { kind, agrees }, entries) {
  const heads = HEADS[kind]?.map((head) => words(`worklist.${head}`)) ?? entries.map(({ member }) => names.hospital(member));
  /** @type {(label: string, valueOf: (entry: Entry) => string | null | undefined, absent?: string) => unknown} */
  const row = (label, valueOf, absent = '–') => (entries.some(valueOf)
    ? html`<tr><th scope="row">${words(label)}</th>${entries.map((entry) => html`<td>${valueOf(entry) || absent}</td>`)}</tr>` : omitted);
  // Another hospital compares the address, and tells neither that nor its MRN.
  const untold = entries.some(({ member }) => member !== entries[0].member) ? words('worklist.untold') : undefined;
  return html`<table>
    <thead><tr><td></td>${heads.map((head) => html`<th scope="col">${head}</th>`)}</tr></thead>
    <tbody>${row('worklist.name', ({ name }) => name)} ${row('worklist.born', ({ birth_date: born }) => born && birthday(born))}
      ${row('worklist.trait.mrn', numberOf, untold)}
      ${row('worklist.address', ({ address }) => address, agrees.includes('address') ? words('worklist.same') : untold)}</tbody>
  </table>`;
}
