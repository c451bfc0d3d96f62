// The messages on Home: new answers and notices, and recent recalls. Their words stay sealed until Messages opens them.
import { fetchMessages } from '../../js/messages.js';
import { nowS, pause } from '../../js/node.js';
import { hasWords, words } from '../../words/words.js';
import { html, omitted, render } from '../template.js';
import { icon } from '../view.js';

/** @typedef {import('../../js/messages.js').Message} Message */

const RECALL_SHOWN_MS = 30 * 86_400_000;
const WAIT_S = 1;
// 'unjustified': a hospital tells the patient of an access that it has found unjustified.
const GRAVE = ['recall', 'unjustified'];

/** @type {(kind: string, text: string, isAlarm?: boolean) => unknown} */
const line = (kind, text, isAlarm = false) => html`<li class=${isAlarm ? 'alarm' : ''} data-news=${kind}>
  <a href="#messages">${icon(isAlarm ? 'alert' : 'info')}<span>${text}</span></a></li>`;

/**
 * @param {any} here
 * @param {any} status
 */
async function lines({ me, names, patient }, status) {
  const { messages, unanswered } = await fetchMessages(me, status, patient);
  const shown = messages.filter(({ is_new: isNew, kind, time }) => isNew || (kind === 'recall' && Date.parse(time) > nowS() * 1000 - RECALL_SHOWN_MS))
    .sort((a, b) => Number(b.kind === 'recall') - Number(a.kind === 'recall'));
  const others = shown.map((each) => each.person).filter((did) => did !== patient);
  // Without a name, the line has the end of the person's code.
  if (others.length) await names.lookPatients(others).catch(() => null);
  /** @param {Message} message */
  function sentence({ kind, author, hospital, person: whose }) {
    // A message with an `author` is a request to a hospital, so what is new is its answer. Others are notices.
    const key = author ? 'home.news.answer' : `home.news.${kind}`;
    const text = words(hasWords(key) ? key : 'home.news.other', { hospital: names.hospital(hospital) });
    return whose === patient ? text : words('home.newsAbout', { who: names.patientName(whose) ?? names.represented(whose), text });
  }
  return [
    ...[...new Map(shown.map((each) => [sentence(each), each]))].map(([text, { kind }]) => line(kind, text, GRAVE.includes(kind))),
    ...unanswered.length ? [line('unanswered', words('home.newsMissing', { hospitals: names.hospitals(unanswered) }))] : [],
  ];
}

/**
 * A silent hospital must not hold up the page: after a second, the lines come when they are there.
 * @param {any} here
 * @param {any} status
 */
export async function newsOf(here, status) {
  const place = Object.assign(document.createElement('section'), { id: 'messages', className: 'tasks', hidden: true });
  const loading = lines(here, status).catch(() => [line('failed', words('home.noMessages'))]).then((found) => {
    place.hidden = !found.length;
    render(found.length ? html`<h2 class="heard">${words('page.messages')}</h2><ul>${found}</ul>` : omitted, place);
  });
  await Promise.race([loading, pause(WAIT_S)]);
  return place;
}
