// One request of a patient, as the privacy officer sees and answers it.
//
// Its `kind` is 'complaint', 'correction' or 'erasure'. `outcome` is null until it has ended. `author` is not the
// patient if somebody acts for them. `corrected_by` is the record's next version. `erasure` is the ledger's status:
// 'not-requested' until the patient has signed it, and 'complete' when every holder has answered. Those in
// `retained_by` must keep their copy by law. `twins` are other records that still say what is to be corrected.
import { Trouble } from '../../js/errors.js';
import { REVIEW_DAYS, WORDS_MAX } from '../../js/messages.js';
import { day, time, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { choice, doing, say } from '../view.js';
import { askNode, facts, field, kindWords, patientWords } from './officer.js';

/**
 * @typedef {{ id: string, kind: string, patient: any, author: string, time: string, due: string, words: string, about: string,
 *   look_time: string, reference: string, record: string | null, category: string | null, corrected_by: string | null,
 *   twins: string[], awaits_twins: boolean,
 *   erasure: string | null, retained_by?: string[], outcome: string | null, ended: string | null, answer: string, answered_by: string,
 *   sources?: Source[] }} Request
 * @typedef {{ record: string, category: string, time: string, format: string | null, sender: string }} Source
 */

/** @param {Request} request */
export const addressOf = ({ id, patient }) => `#request/${id}-${encodeURIComponent(patient.did)}`;

/**
 * When the patient can erase the record without the hospital's agreement; null if no record waits for that.
 * @param {Request} request
 */
const erasableFrom = ({ kind, erasure, outcome, time: sent }) => (kind === 'erasure' && erasure === 'not-requested' && outcome !== 'withdrawn'
  ? new Date(Date.parse(sent) + REVIEW_DAYS * 86_400_000).toISOString() : null);

/** @param {Request} request An answer must come while it can still keep the patient from erasing a record. */
export const dueOf = (request) => erasableFrom(request) ?? request.due;

/** @param {any} here */
export async function show(here) {
  const [, id, patient] = here.argument.match(/^([0-9a-f]{32})-(did:.+)$/) ?? [];
  /** @type {Request[]} */
  const requests = patient ? (await askNode(here, 'requests', { patient, limit: 1000 })).requests : [];
  const request = requests.find((each) => each.id === id);
  if (!request) throw new Trouble('message.not_found', 'the hospital has no such request');
  const others = requests.filter((each) => each !== request);
  return html`<div class="officer stack">
    <p class="no-print"><a href="#inbox">${words('case.back')}</a></p>
    <h1>${words(`task.${request.kind}`)}: ${patientWords(request.patient)}</h1>
    <div id="case">
      <div class="stack">
        <section class="card stack" id="asked-for">
          ${request.words ? html`<blockquote>${request.words}</blockquote>` : html`<p class="soft">${words('asked.noWords')}</p>`}
          ${facts(factsOf(here.names, request))}${recordIds(request)}
          <p><a href="#log/${encodeURIComponent(patient)}">${words('asked.toList')}</a></p>
        </section>
        ${others.length ? html`<section class="card tight"><h2>${words('asked.others')}</h2><ul class="lines">${others.map((each) => html`
          <li><a href=${addressOf(each)}>${words(`task.${each.kind}`)}, ${day(each.time)}</a>${words(`asked.is.${each.outcome ?? 'open'}`)}</li>`)}</ul></section>` : omitted}
      </div>
      ${request.outcome ? answerOf(here, request) : answerForm(here, request)}
    </div>
  </div>`;
}

/**
 * A record by its title and its source. The title is the sender's, because an officer may not read the record.
 * @param {string} title
 * @param {Source} source
 */
function recordLine(title, { category, format, sender, time: registered }) {
  const from = [format && words(`asked.from.${format}`), sender, day(registered)].filter(Boolean).join(' · ');
  return html`<p class="source">${title ? `${title} (${kindWords([category])})` : kindWords([category])}<br><span class="soft">${from}</span></p>`;
}

/** @param {Request} request */
const recordIds = ({ sources = [] }) => (sources.length ? html`<details id="record-ids"><summary>${words('asked.ids')}</summary>
  ${sources.map(({ record }) => html`<p class="code">${record}</p>`)}</details>` : omitted);

/** @type {(names: any, request: Request) => unknown} */
function stateOf(names, request) {
  const { kind, record, outcome, corrected_by: corrected, erasure, retained_by: keepers } = request;
  if (kind === 'correction') return record && words(corrected ? 'asked.corrected' : 'asked.notCorrected');
  const from = erasableFrom(request);
  if (from) return html`<strong>${words(outcome === 'agreed' ? 'asked.erasable' : 'asked.erasableFrom', { day: day(from) })}</strong>`;
  return erasure === 'complete' && keepers?.length ? words('asked.retained', { hospitals: names.hospitals(keepers) }) : erasure && words(`asked.erasure.${erasure}`);
}

/** @type {(names: any, request: Request) => unknown[][]} */
function factsOf(names, request) {
  const { kind, patient, author, time: sent, outcome, about, look_time: looked, reference, sources = [] } = request;
  const [own, ...twins] = sources.map((each) => recordLine(about, each));
  return [
    [words('asked.sent'), author === patient.did ? time(sent) : words('asked.byOther', { time: time(sent), end: author.slice(-6) })],
    [words('inbox.due'), !outcome && day(dueOf(request))],
    [words(kind === 'complaint' ? 'asked.look' : 'asked.record'), own ?? [about, looked && time(looked)].filter(Boolean).join(' · ')],
    [words('asked.reference'), reference],
    [words('asked.twins'), twins.length > 0 ? twins : kind === 'correction' && own && words('asked.noTwins')],
    [words('asked.state'), stateOf(names, request)],
  ];
}

/**
 * @param {any} here
 * @param {Request} request
 */
function answerOf(here, { id, patient, outcome, ended, answer, answered_by: by, awaits_twins: awaitsTwins }) {
  const keep = doing(async (/** @type {HTMLFormElement} */ form) => {
    await askNode(here, 'answer', { id, patient: patient.did, outcome, words: answer || words('asked.keepTwins'), keep_twins: true, by: new FormData(form).get('by') ?? '' });
    await here.go('inbox');
  });
  return html`<section class="card tight" id="answer">
    <h2>${words(`asked.is.${outcome}`)}</h2><p class="soft">${[time(ended), by].filter(Boolean).join(' · ')}</p><p class="written">${answer}</p>
    ${awaitsTwins ? html`<form class="stack no-print" id="keep-twins" @submit=${keep}><p>${words('asked.awaitsTwins')}</p>
      ${here.me.isByLogin ? omitted : field('by', words('unusual.name'), { required: true, maxlength: 200 })}
      <p><button>${words('asked.keepTwins')}</button></p></form>` : omitted}</section>`;
}

/**
 * @param {any} here
 * @param {Request} request
 */
function answerForm(here, request) {
  const { id, kind, patient } = request;
  const send = doing(async (/** @type {HTMLFormElement} */ form) => {
    const typed = new FormData(form);
    await askNode(here, 'answer', { id, patient: patient.did, outcome: typed.get('outcome'), words: typed.get('words'), by: typed.get('by') ?? '' });
    await here.go('inbox');
    say(words('asked.answered'));
  });
  return html`<form class="card stack no-print" id="verdict" @submit=${send}>
    <fieldset><legend>${words('asked.answer')}</legend>
      <div>${['agreed', 'declined'].map((each) => choice('outcome', each, words(`asked.${each}`)))}</div></fieldset>
    <p class="soft">${words(erasableFrom(request) ? 'asked.hint.review' : `asked.hint.${kind}`)}</p>
    <label class="field">${words('asked.words')}<textarea name="words" rows="6" maxlength=${WORDS_MAX} required></textarea></label>
    ${here.me.isByLogin ? omitted : field('by', words('unusual.name'), { required: true, maxlength: 200 })}
    <p><button class="main wide" id="send">${words('asked.send')}</button></p>
    <p class="soft">${words('asked.final')}</p>
  </form>`;
}
