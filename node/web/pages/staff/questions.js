// What the hospital's own forms, flags and codes mean. The privacy officer answers each question once, for all patients.
//
// #questions lists them, and #questions/ID shows one with what each answer would do. `now` counts its patients by
// their step on the scale of doubt. A code on records is answered with a label.
import { get, post } from '../../js/node.js';
import { number, stated, words } from '../../words/words.js';
import { html, omitted, stateful } from '../template.js';
import { TOPICS } from '../topics.js';
import { doing, say, sure } from '../view.js';
import { named } from './case_words.js';
import { table } from './table.js';

/**
 * @typedef {{ answer: string, opens: number, restricts: number, tasks: number }} Effect
 * @typedef {object} Question
 * @property {string} question
 * @property {'form' | 'status' | 'flag' | 'confidentiality' | 'clinical'} kind
 * @property {string} code
 * @property {string} title
 * @property {Record<string, number>} [statuses]
 * @property {number} patients
 * @property {Record<string, number>} now
 * @property {string | null} answer
 * @property {string} [answered_by]
 * @property {string} [answered]
 * @property {Effect[]} answers
 */

const PATH = '/v1/officer/questions';
// The answers that are no topic.
const PLAIN = ['opt-in', 'opt-out', 'closed', 'protected', 'unrelated', 'desk', 'N', 'R', 'V'];

/** @param {any} here */
export async function show(here) {
  /** @type {{ total: number, questions: Question[] }} */
  const { total, questions } = await get(here.me, PATH);
  const chosen = questions.find((each) => each.question === here.argument);
  if (chosen) return showQuestion(here, chosen);
  const [open, answered] = [questions.filter(({ answer }) => !answer), questions.filter(({ answer }) => answer)];
  return html`<div class="officer stack">
    <h1>${words('page.questions')}</h1>
    <p>${words('questions.lead')}</p>
    <div id="open-questions">${open.length ? listOf(open) : html`<p class="none">${words('questions.none')}</p>`}</div>
    ${answered.length ? html`<h2>${words('questions.answered')}</h2><div id="answered">${listOf(answered)}</div>` : omitted}
    ${questions.length < total ? html`<p class="soft">${words('officer.cut', { shown: number(questions.length), total: number(total) })}</p>` : omitted}
  </div>`;
}

/** @param {Question[]} questions all open, or all answered */
function listOf(questions) {
  const titles = ['questions.code', 'questions.what', 'questions.patients', questions[0].answer ? 'questions.answer' : 'questions.meanwhile'];
  return table(titles.map((title) => words(title)), questions.map((each) => ({
    data: { code: each.code },
    cells: [
      html`<a href="#questions/${each.question}">${each.code}</a>`, named(words(`questions.kind.${each.kind}`), titleOf(each)),
      html`<data value=${each.patients}>${number(each.patients)}</data>`,
      each.answer ? named(answerWords(each, each.answer), answeredWords(each)) : stepsOf(each),
    ],
  })));
}

/** @param {Question} asked */
function titleOf({ kind, title, code }) {
  if (kind === 'flag') return words(`questions.field.${code.match(/PD1-12|PV2-22|ARV-3/)?.[0]}`);
  return title === code ? '' : title;
}

/** @param {Question} asked */
const answeredWords = ({ answered_by: name, answered }) => words('questions.by', { name, day: stated(answered) });

/** @param {Question} asked */
const stepsOf = ({ now }) => Object.entries(now).map(([step, count]) => html`<div>${words(`questions.step.${step}`, { count })}</div>`);

/** @param {string} label */
const topicOf = (label) => TOPICS.find(({ labels, categories }) => [...labels, ...categories].includes(label));

/**
 * @param {Question} asked
 * @param {string} answer
 */
function answerWords({ kind }, answer) {
  if (PLAIN.includes(answer)) return words(`questions.means.${kind}.${answer}`);
  const topic = topicOf(answer);
  return words('questions.topic', { topic: topic ? words(`topic.${topic.name}`) : answer });
}

/**
 * Of the labels, the page offers one for each topic that patients can hide.
 * @param {Effect} effect
 */
function isOffered({ answer }) {
  const topic = topicOf(answer);
  return PLAIN.includes(answer) || [...topic?.codes ?? [], ...topic?.categories ?? []][0] === answer;
}

/** @param {Effect} effect */
function effectWords({ opens, restricts, tasks }) {
  const parts = [
    opens && words('questions.opens', { count: opens }), restricts && words('questions.restricts', { count: restricts }),
    tasks && words('questions.tasks', { count: tasks }),
  ];
  return parts.filter(Boolean).join(' ') || words('questions.same');
}

/**
 * @param {any} here
 * @param {Question} asked
 */
function showQuestion(here, asked) {
  const statuses = Object.entries(asked.statuses ?? {}).map(([status, count]) => `${status || '–'} (${number(count)})`).join(', ');
  return html`<div class="officer stack" id="code-question">
    <p><a href="#questions">${words('questions.all')}</a></p>
    <h1>${words(`questions.ask.${asked.kind}`, { name: asked.code })}</h1>
    <div class="card stack">
      ${titleOf(asked) ? html`<p><strong>${titleOf(asked)}</strong></p>` : omitted}
      ${statuses ? html`<p class="soft">${words('questions.statuses', { statuses })}</p>` : omitted}
      ${asked.answer ? html`<p>${named(answerWords(asked, asked.answer), answeredWords(asked))}</p>` : omitted}
      <div id="now">${stepsOf(asked)}</div>
    </div>
    ${stateful({ effect: /** @type {Effect | null} */ (null) }, ({ effect }, update) => html`<div class="stack">
      <fieldset id="answers"><legend>${words('questions.answer')}</legend>${asked.answers.filter(isOffered).map((each) => html`
        <label class="choice"><input type="radio" name="answer" value=${each.answer} @change=${() => update({ effect: each })}>
          <span>${answerWords(asked, each.answer)}<small>${effectWords(each)}</small></span></label>`)}
      </fieldset>
      <p class="soft">${words('questions.limits')}</p>
      ${effect ? saving(here, asked, effect) : omitted}
    </div>`)}
  </div>`;
}

/**
 * @param {any} here
 * @param {Question} asked
 * @param {Effect} effect
 */
function saving(here, asked, { answer, opens, restricts }) {
  const save = doing(async () => {
    await post(here.me, PATH, { question: asked.question, answer });
    await here.go('questions', '');
    say(words('questions.saved'));
  });
  const storesOptOuts = restricts && ['opt-in', 'opt-out'].includes(answer);
  const warning = [opens && words('questions.sure', { count: opens }), storesOptOuts && words('questions.sureOptOuts', { count: restricts })]
    .filter(Boolean).join(' ');
  return warning ? sure('save-answer', words('questions.save'), warning, words('questions.yes'), save)
    : html`<p><button id="save-answer" @click=${save}>${words('questions.save')}</button></p>`;
}
