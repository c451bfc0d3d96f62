// One case of the privacy officer: a timeline of stays and looks, and one verdict for many looks.
//
// case_words.js explains a case and a look. `listId` names the list of cases that the officer has seen. With
// `keep_open`, a review stores verdicts without ending that list.
import { Trouble } from '../../js/errors.js';
import { scaleOf } from '../../js/timeline.js';
import { locale, number, stated, time, words } from '../../words/words.js';
import { html, omitted, svg } from '../template.js';
import { choice, doing, say } from '../view.js';
import { named, otherZone, patientCell, personOf, tags, whoOf, whomOf, why } from './case_words.js';
import { nextSteps } from './next_steps.js';
import { askNode, field, patientWords, visitWords } from './officer.js';
import { chosenIn, table, when } from './table.js';

/**
 * @typedef {import('./case_words.js').Case} Case
 * @typedef {import('./case_words.js').Look} Look
 */

const VERDICTS = ['justified', 'unjustified', 'unclear'];
// `LOOKS_IN_A_REVIEW` is the most that one request sends.
const [LOOKS_SHOWN, LANES_SHOWN, LOOKS_IN_A_REVIEW] = [1000, 3, 200];
const BAND_PX = 24;

/**
 * @param {any} here
 * @param {string | undefined} listId
 * @param {string} name
 */
export async function showCase(here, listId, name) {
  const list = await askNode(here, 'cases', { list_id: listId, case: name, looks: LOOKS_SHOWN });
  /** @type {Case} */
  const found = list.cases[0];
  const [first] = found.looks;
  const sign = doing(async (/** @type {HTMLFormElement} */ form) => {
    const [typed, chosen] = [new FormData(form), chosenIn(form)];
    if (!chosen.length) throw new Trouble('selection.empty', 'no look is chosen');
    // The name of the case also covers the looks that are too many to show.
    const names = chosen.length === found.looks.length ? [found.case] : chosen;
    for (let at = 0; at < names.length; at += LOOKS_IN_A_REVIEW) {
      const findings = names.slice(at, at + LOOKS_IN_A_REVIEW).map((look) => ({ look, verdict: typed.get('verdict'), reason: typed.get('reason') }));
      await askNode(here, 'review', { list_id: list.list_id, by: typed.get('by') ?? '', keep_open: true, findings });
    }
    // After "unjustified" the page stays, because it then offers the next steps.
    await (typed.get('verdict') === 'unjustified' ? here.show() : here.go('inbox', list.list_id));
    say(words('case.signed', { count: number(names === chosen ? chosen.length : found.total) }));
  });
  return html`<div class="officer stack">
    <p class="no-print"><a href="#inbox/${list.list_id}">${words('case.back')}</a></p>
    <div class="tight">
      <h1>${words('unusual.look', { who: found.people > 1 ? whoOf(found) : `${personOf(first)} (${first.department})`, patient: whomOf(found) })}</h1>
      <div>${why(found)}</div>${otherZone(list.zone)}
    </div>
    ${nextSteps(here, found.looks)}
    <form id="case" @submit=${sign}>
      <div class="stack">
        ${timeline(found.looks)}${lookTable(found)}
        ${found.looks.length < found.total ? html`<p>${words('case.cut', { shown: number(found.looks.length), total: number(found.total) })}</p>` : omitted}
      </div>
      <div class="card stack no-print" id="verdict">
        <fieldset><legend>${words('case.verdict')}</legend><div>${VERDICTS.map((value) => choice('verdict', value, words(`judged.${value}`)))}</div></fieldset>
        ${found.looks.some((each) => each.is_told) ? html`<p class="card cautious" id="was-told">${words('case.wasTold')}</p>` : omitted}
        ${field('reason', words('unusual.reason'), { required: true })}
        ${here.me.isByLogin ? omitted : field('by', words('unusual.name'), { required: true, maxlength: 200 })}
        <p><button class="main wide" id="sign">${words('case.sign')}</button></p>
        <p class="soft">${words('case.onlyShown')}</p>
      </div>
    </form>
  </div>`;
}

/** @param {import('../../js/timeline.js').Stay} stay */
function stayWords({ start, end, department, staff }) {
  const places = { who: department || staff, start: stated(start), end: end && stated(end) };
  return words(!end ? 'case.openStay' : places.start === places.end ? 'case.visit' : 'case.stay', places);
}

/** @param {Look} look */
const staysOf = ({ stays }) => (stays.length ? stays.map(stayWords).join('; ') : words('case.noStay'));

/**
 * The looks. What all of them have in common stands in the heading, and gets no column.
 * @param {Case} found
 */
function lookTable({ looks, people, patients }) {
  /** @type {[string, boolean, (look: Look) => unknown][]} */
  const every = [
    ['table.when', true, (each) => html`<label class="pick">
      <input type="checkbox" name="look" value=${each.look} ?checked=${!each.verdict}>${when(each.first)}</label>`],
    ['table.who', people > 1, (each) => named(personOf(each), each.department)],
    ['officer.patient', patients > 1, (each) => patientCell(each.patient)],
    ['case.stays', patients > 1, staysOf],
    ['table.what', true, visitWords],
    ['inbox.why', new Set(looks.map(({ reasons }) => String(reasons))).size > 1, (each) => tags(each.reasons)],
    ['unusual.verdict', looks.some(({ verdict }) => verdict), (each) => each.verdict && named(words(`judged.${each.verdict}`), each.reason)],
    ['case.notice', looks.some((each) => each.is_told), (each) => (each.is_told ? words('case.told') : '')],
  ];
  const columns = every.filter(([, isShown]) => isShown);
  const choose = (/** @type {boolean} */ isChosen) => html`<button type="button" class="plain" @click=${() => {
    for (const box of made.querySelectorAll('tbody tr:not([hidden]) input')) Object.assign(box, { checked: isChosen });
  }}>${words(isChosen ? 'case.all' : 'case.nothing')}</button>`;
  const made = table(columns.map(([title]) => words(title)),
    looks.map((each) => ({ data: { look: each.look }, cells: columns.map(([, , cell]) => cell(each)) })),
    looks.length > 1 ? [choose(true), choose(false)] : omitted);
  return made;
}

/**
 * One lane for each patient: the nights shaded, the stays as bands, and each look as a dot. The texts have the same facts.
 * @param {Look[]} looks the oldest first
 */
function timeline(looks) {
  /** @type {Map<string, Look[]>} */
  const lanes = new Map();
  for (const look of looks) lanes.set(look.patient.id, [...lanes.get(look.patient.id) ?? [], look]);
  const scale = scaleOf(looks.map(({ first }) => first));
  const short = new Intl.DateTimeFormat(locale(), { day: 'numeric', month: 'short' });
  const lane = (/** @type {Look[]} */ own) => {
    const bands = scale.bandsOf(own.flatMap(({ stays }) => stays));
    return html`<p>${patientWords(own[0].patient)}<br><span class="soft">${staysOf(own[0])}</span></p>
      <svg class="looks" height=${bands.length * BAND_PX + 22} aria-hidden="true">
        ${scale.nights.map(({ from, width }) => svg`<rect class="night" x="${from}%" width="${width}%" height="100%"/>`)}
        ${bands.map(({ stay, from, width }, at) => svg`<svg x="${from}%" width="${width}%" y=${at * BAND_PX + 2} height="20">
          <rect class="stay" width="100%" height="20" rx="4"/><text x="6" y="14">${stay.department || stay.staff}</text></svg>`)}
        ${own.map((each) => svg`<circle cx="${scale.placeOf(Date.parse(each.first))}%" cy=${bands.length * BAND_PX + 11} r="5">
          <title>${time(each.first)}, ${personOf(each)}</title></circle>`)}
      </svg>`;
  };
  return html`<section class="card tight" id="timeline">
    <div class="row spread"><h2>${words('case.timeline')}</h2><p class="soft">${words('case.legend')}</p></div>
    ${[...lanes.values()].slice(0, LANES_SHOWN).map(lane)}
    <svg height="20" aria-hidden="true">${scale.days.map(({ start, place }) => svg`<text x="${place}%" y="14">${short.format(start)}</text>`)}</svg>
    ${lanes.size > LANES_SHOWN ? html`<p class="soft">${words('case.lanes', { shown: LANES_SHOWN, total: number(lanes.size) })}</p>` : omitted}
  </section>`;
}
