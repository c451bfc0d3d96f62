// The privacy officer's inbox: emergencies, patients' requests, complaints and cases, with their deadlines.
// #inbox has the cases since the last review, #inbox/7 those of some days, #inbox/LIST a list again, and #inbox/LIST-CASE one case.
import { get, getAll } from '../../js/node.js';
import { number, stated, time, words } from '../../words/words.js';
import { live } from '../live.js';
import { html, omitted } from '../template.js';
import { doing, icon, say } from '../view.js';
import { showCase } from './case.js';
import { named, otherZone, patientCell, whoOf, whomOf, why } from './case_words.js';
import { lacksOf } from './coverage.js';
import { loadDuplicates } from './duplicates.js';
import { askNode, field, gapLines, scopeWords } from './officer.js';
import { addressOf, dueOf } from './request.js';
import { table, when } from './table.js';

/**
 * @typedef {import('./case_words.js').Case} Case
 * @typedef {{ kind: string, href: string, due: string, who: unknown, whom: unknown, why: unknown, open?: unknown }} Task
 */

const CASES_SHOWN = 200;
const GIST_MAX = 120;
const ASKED_EVERY_S = 15;
// The periods that can be chosen. '' is the time since the last review.
const DAYS = ['', '1', '7', '30'];

/** @param {any} here */
export async function show(here) {
  const [, listId, name] = here.argument.match(/^([0-9a-f]{12,})?-?(c[0-9a-f]{9})?$/) ?? [];
  if (name) return showCase(here, listId, name);
  const days = DAYS.includes(here.argument) ? here.argument : '';
  const [questions, duplicates, emergencies, asked, complaints, found] = await Promise.all([
    get(here.me, '/v1/officer/open-questions'), loadDuplicates(here), emergenciesOf(here), askNode(here, 'requests'), askNode(here, 'complaints'),
    askNode(here, 'cases', { list_id: listId, from_ms: days ? daysAgo(Number(days)) : null, limit: CASES_SHOWN, looks: 1 }),
  ]);
  /** @type {Case[]} */
  const cases = found.cases;
  const [open, judged] = [cases.filter((each) => each.open), cases.filter((each) => !each.open)];
  const caseTasks = (/** @type {Case[]} */ some) => some.map((each) => caseTask(found.list_id, each));
  // The law and the ledger set the first deadlines. Cases follow by their weight.
  const tasks = [...emergencies, ...asked.requests.map(requestTask), ...complaints.complaints.map(complaintTask)]
    .sort((a, b) => a.due.localeCompare(b.due)).concat(questionTasks(questions.open), duplicateTasks(duplicates), caseTasks(open));
  const counts = { emergencies: emergencies.length, requests: asked.total, complaints: complaints.total, cases: found.open };
  const shown = tasks.filter(({ kind }) => !['questions', 'duplicates'].includes(kind)).length;
  const waiting = Object.values(counts).reduce((sum, count) => sum + count, 0);
  return html`<div class="officer stack">
    <div class="row spread"><h1>${words('page.inbox')}</h1>${periods(found.scope.is_pending ? '' : days || null)}</div>
    ${await news(here, { ...counts, changes: found.changes }, days)}
    ${gaps(found)}${otherZone(found.zone)}
    ${tasks.length ? taskTable('inbox', tasks, html`<span class="soft">${words('inbox.lead')}</span>`) : html`<p class="none">${words('inbox.none')}</p>`}
    ${shown < waiting ? html`<p class="soft">${words('officer.cut', { shown: number(shown), total: number(waiting) })}</p>` : omitted}
    <div>
      ${checked(found)}
      ${questions.open ? omitted : html`<p class="no-print"><a href="#questions">${words('page.questions')}</a></p>`}
      ${duplicates.linked.length ? html`<p class="no-print"><a href="#duplicates">${words('duplicates.linked', { count: number(duplicates.linked.length) })}</a></p>` : omitted}
      ${judged.length ? html`<details><summary>${words('inbox.judged', { count: number(judged.length) })}</summary>
        ${taskTable('judged', caseTasks(judged))}</details>` : omitted}
    </div>
    ${closing(here, found)}
  </div>`;
}

/**
 * Says what has changed since this page was shown. The list stays until the officer asks for a new one: a review signs
 * the list that they have seen, and the node notes each list as a look at its patients.
 * @param {any} here
 * @param {Record<string, number>} shown
 * @param {string} days
 */
function news(here, shown, days) {
  // The first answer is the page itself.
  const load = async (/** @type {Record<string, number> | undefined} */ last) => (last ? get(here.me, '/v1/officer/inbox') : shown);
  const update = doing(() => here.go('inbox', days));
  return live(load, ({ data, error, ageS }) => {
    const changed = ['emergencies', 'requests', 'complaints', 'changes'].filter((each) => data[each] !== shown[each]);
    const sentences = error || ageS > 3 * ASKED_EVERY_S ? [words('inbox.silent')] : changed.map((each) => words(`news.${each}`));
    return html`<div id="news" class="no-print" role="status">${sentences.length ? html`<p class="card row spread">
      <span>${sentences.join(' ')}</span><button @click=${update}>${words('inbox.update')}</button></p>` : omitted}</div>`;
  }, ASKED_EVERY_S * 1000);
}

/**
 * The beginning of a day. It is the same for each visit, so the node need not make the list again.
 * @param {number} days
 */
function daysAgo(days) {
  const now = new Date();
  return new Date(now.getFullYear(), now.getMonth(), now.getDate() - days).getTime();
}

/** @param {string | null} current */
const periods = (current) => html`<p class="periods no-print">${DAYS.map((each) => html`
  <a href=${each ? `#inbox/${each}` : '#inbox'} aria-current=${each === current ? 'true' : omitted}>${
  each ? words('inbox.days', { count: Number(each) }) : words('unusual.pending')}</a>`)}</p>`;

/**
 * @param {any} here
 * @returns {Promise<Task[]>} the emergencies that this hospital has to judge
 */
async function emergenciesOf({ me, names }) {
  /** @type {{ case: string, reviewers: string[], patient: string, practitioner: string, review_by: string }[]} */
  const open = await getAll(me, '/v1/cases', { member: me.member, open: true }, 'cases', 'before');
  const ours = open.filter(({ reviewers }) => reviewers.includes(me.member));
  names.learn(ours);
  await names.lookPatients(ours.map(({ patient }) => patient), me);
  return ours.map((each) => ({
    kind: 'emergency', href: `#judge/${each.case}`, due: each.review_by, why: words('inbox.withoutConsent'),
    who: named(names.person(each.practitioner).name, names.person(each.practitioner).about), whom: names.patient(each.patient),
  }));
}

/**
 * @param {number} count of the open questions about forms, flags and codes
 * @returns {Task[]}
 */
const questionTasks = (count) => (count ? [{ kind: 'questions', href: '#questions', due: '', who: '', whom: '', why: words('inbox.questions', { count }) }] : []);

/**
 * One task for all pairs, because a hospital may have hundreds after a change of its login provider.
 * @param {import('./duplicates.js').Duplicates} duplicates
 * @returns {Task[]}
 */
function duplicateTasks({ pairs }) {
  if (!pairs.length) return [];
  const who = pairs.length === 1 ? pairs[0].newer.name : words('duplicates.pairs', { count: number(pairs.length) });
  return [{ kind: 'duplicates', href: '#duplicates', due: '', who, whom: '', why: words('duplicates.task') }];
}

/**
 * @param {import('./request.js').Request} request
 * @returns {Task}
 */
function requestTask(request) {
  const { kind, patient, about, words: said, record } = request;
  const gist = said.length > GIST_MAX ? `${said.slice(0, GIST_MAX)}…` : said || words(record ? 'asked.oneRecord' : 'asked.wholeFile');
  return { kind, href: addressOf(request), due: dueOf(request), who: kind === 'complaint' ? about : '', whom: patientCell(patient), why: named(request.outcome ? words('asked.awaitsVersion') : gist, kind !== 'complaint' && about) };
}

/**
 * @param {{ number: string, note: string, due: string, patient: any }} complaint
 * @returns {Task}
 */
const complaintTask = ({ number: name, note, due, patient }) =>
  ({ kind: 'complaint', href: `#log/${encodeURIComponent(name)}`, due, who: '', whom: patientCell(patient), why: named(name, note) });

/**
 * @param {string} listId
 * @param {Case} each
 * @returns {Task}
 */
function caseTask(listId, each) {
  const [first] = each.looks;
  return {
    kind: each.kind, href: `#inbox/${listId}-${each.case}`, due: each.open ? each.due : '', why: why(each),
    who: named(whoOf(each), each.people === 1 && first.department), whom: each.patients > 1 ? whomOf(each) : patientCell(first.patient),
    open: html`<data class="whole" value=${each.open}>${words('inbox.openOf', { open: number(each.open), total: number(each.total) })}</data>`,
  };
}

/** @param {Task} task */
const isOverdue = ({ due }) => Date.parse(due) < Date.now();

/** @param {Task} task */
const deadline = (task) => (isOverdue(task)
  ? html`<span class="mark">${when(task.due, (due) => words('inbox.overdue', { day: stated(due) }))}</span>` : when(task.due, stated));

/**
 * @param {string} id
 * @param {Task[]} tasks
 * @param {unknown} [tools]
 */
const taskTable = (id, tasks, tools) => html`<div id=${id}>${table(
  ['inbox.kind', 'table.who', 'officer.patient', 'inbox.why', 'inbox.open', 'inbox.due'].map((title) => words(title)),
  tasks.map((task) => ({
    data: { task: task.kind },
    cells: [html`<a href=${task.href}>${words(`task.${task.kind}`)}</a>`, task.who, task.whom, task.why, task.open, task.due && deadline(task)],
  })), tools)}</div>`;

/**
 * Missing days and tables stay in sight, because they may hide a case.
 * @param {any} found
 */
function gaps(found) {
  const [days, checks] = [found.coverage.flatMap((/** @type {any} */ each) => lacksOf(each)), gapLines(found.gaps)];
  return !days.length && !checks.length ? omitted : html`<ul class="card lines" id="gaps">
    ${days.map((/** @type {string} */ each) => html`<li><span>${each} <a href="#deliveries">${words('page.deliveries')}</a></span></li>`)}${checks}</ul>`;
}

/** @param {any} found */
const checked = ({ visits, explained, total, scope, services }) => html`<details id="compared">
  <summary>${icon('check')}${words('inbox.counts', { all: number(visits), explained: number(explained), cases: number(total), time: time(scope.listed) })}</summary>
  <div class="tight"><p>${scopeWords(scope)}</p>
  ${services.map((/** @type {{ department: string, people: number, looks: number }} */ each) =>
    html`<p>${words('inbox.service', { department: each.department, people: number(each.people), looks: number(each.looks) })}</p>`)}</div>
</details>`;

/**
 * The review that ends this list. If that began at the last review, the next inbox begins with the lines after it.
 * @param {any} here
 * @param {{ list_id: string, open: number, total: number, scope: { is_pending: boolean } }} found
 */
function closing(here, found) {
  const sign = doing(async (/** @type {HTMLFormElement} */ form) => {
    const typed = new FormData(form);
    await askNode(here, 'review', { list_id: found.list_id, note: typed.get('note'), by: typed.get('by') ?? '' });
    await here.go('reviews');
    say(words('unusual.signed'));
  });
  if (!found.scope.is_pending) return omitted;
  return html`<details id="finish" ?open=${found.total > 0}><summary>${words('inbox.close')}</summary><form id="review" class="card stack" @submit=${sign}>
    <p>${words('inbox.closing')} ${found.open ? html`<strong>${words('inbox.stillOpen', { count: number(found.open) })}</strong>` : omitted}</p>
    <div class="fields">
      ${here.me.isByLogin ? omitted : field('by', words('unusual.name'), { required: true, maxlength: 200 })}
      ${field('note', words('unusual.note'))}
      <p><button id="sign">${words('unusual.sign')}</button></p>
    </div>
  </form></details>`;
}
