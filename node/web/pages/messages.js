// A patient's messages: the notices of hospitals, and their own requests with state and answer.
import { detailsOf, fetchMessages, sendRequest } from '../js/messages.js';
import { get, nowS } from '../js/node.js';
import { day, hasWords, listed, number, time, words } from '../words/words.js';
import { withPhoneLinks } from './contacts.js';
import { erasureInWords } from './erasure_words.js';
import { askAnything } from './request_forms.js';
import { html, omitted } from './template.js';
import { doing, icon, lead, say, sure, troubleWords } from './view.js';

/**
 * @typedef {import('../js/messages.js').Message} Message
 * @typedef {import('../js/messages.js').Details & { times?: string[] }} Details
 */

const GRAVE = ['recall', 'unjustified'];
const SEEN_AT_ONCE = 200;

/**
 * An officer tells of each access of a case in its own notice, so that each can be corrected. They are shown as one.
 * @param {{ message: Message, details: Details | null }[]} opened
 */
export function joinVerdicts(opened) {
  /** @type {Map<unknown, typeof opened>} */
  const groups = new Map();
  for (const { message, details } of opened) {
    const key = message.kind === 'unjustified' && details ? JSON.stringify([message.hospital, message.person, message.time, details.words]) : message;
    groups.set(key, [...groups.get(key) ?? [], { message, details }]);
  }
  return [...groups.values()].map(([first, ...more]) => (more.length
    ? { ...first, details: { ...first.details, times: [first, ...more].map(({ details }) => details?.time ?? '').sort() } } : first));
}

/** @param {any} here */
export async function show(here) {
  const { me, names, patient } = here;
  const status = await get(me, '/v1/status');
  const { messages, unanswered, more, withheld } = await fetchMessages(me, status, patient);
  // Without a name, a card has the end of the person's code.
  await names.lookPatients([...new Set(messages.map((each) => each.person))].filter((did) => did !== patient)).catch(() => null);
  // New recalls come first, and then the other new messages.
  const rank = (/** @type {Message} */ { is_new: isNew, kind }) => Number(isNew) * (kind === 'recall' ? 2 : 1);
  const opened = await Promise.all(messages.sort((a, b) => rank(b) - rank(a)).map(async (message) =>
    ({ message, details: await detailsOf(me, status, message).catch(() => null) })));
  const cards = await Promise.all(joinVerdicts(opened).map(({ message, details }) => card(here, message, details)));
  const seen = opened.filter(({ message, details }) => message.is_new && details).map(({ message }) => message.id);
  // If this fails, Home only shows them once more.
  if (seen.length) await fetchMessages(me, status, patient, seen.slice(0, SEEN_AT_ONCE)).catch(() => null);
  return html`
    <h1>${words('page.messages')}</h1>${lead(words('messages.lead'))}
    <div class="stack">
      ${unanswered.length ? html`<p class="card alarm" id="unanswered">${words('messages.unanswered', { hospitals: names.hospitals(unanswered) })}</p>` : omitted}
      ${cards.length || unanswered.length ? cards : html`<p class="none">${words('messages.none')}</p>`}
      ${more ? html`<p class="soft">${words('messages.more', { number: number(more) })}</p>` : omitted}
      ${withheld ? html`<p class="soft" id="withheld">${words('messages.withheld')}</p>` : omitted}
      <p class="row"><button id="new-request" @click=${() => askAnything(here)}>${words('requesting.new')}</button>
        ${here.offers('mail') ? html`<a class="button" href="#mail">${words('page.mail')}</a>` : omitted}</p>
    </div>`;
}

/**
 * @param {any} here
 * @param {Message} message
 * @param {Details | null} details null if they do not open
 */
async function card(here, message, details) {
  const { names } = here;
  const { kind, author, person, hospital, is_new: isNew } = message;
  const isGrave = GRAVE.includes(kind);
  const title = words(hasWords(`messages.kind.${kind}`) ? `messages.kind.${kind}` : 'messages.kind.other');
  const places = { hospital: names.hospital(hospital), day: day(message.time) };
  return html`
    <article class="card stack message ${isGrave ? 'alarm' : ''}" data-message=${kind}>
      <header>
        <div class="row spread"><h2 class="kind">${isGrave ? icon('alert') : omitted}${title}</h2>
          ${isNew ? html`<span class="state new">${words('messages.new')}</span>` : omitted}</div>
        <p class="soft">${words(!author ? 'messages.from' : author === here.me.did ? 'messages.to' : 'messages.toForYou', places)}</p>
        ${person === here.patient ? omitted : html`<p><strong>${words('messages.about', { who: names.represented(person) })}</strong></p>`}
      </header>
      ${details ? omitted : html`<p role="alert">${words('messages.closed', places)}</p>`}
      ${author ? await requestParts(here, message, details ?? {}) : details ? noticeParts(here, message, details) : omitted}
    </article>`;
}

/**
 * @param {any} here
 * @param {string} member
 */
const contactOf = ({ names }, member, key = 'messages.contact') => (names.contact(member)
  ? html`<p class="soft">${withPhoneLinks(words(key, { hospital: names.hospital(member), contact: names.contact(member) }))}</p>` : omitted);

/**
 * @param {any} here
 * @param {Message} message
 * @param {Details} details
 */
function noticeParts(here, { kind, hospital }, { about = '', reference, time: moment, times = [moment ?? ''], words: said, is_uncertain: isUncertain, level, reasons = [] }) {
  const { names } = here;
  const name = names.hospital(hospital);
  if (kind === 'recall') {
    return html`<p class="subject"><strong>${about}</strong><br>${words('recall.lot', { lot: reference })}</p>
      ${said ? html`<p><strong>${words('recall.corrected')}</strong></p>` : omitted}
      <p>${words(isUncertain ? 'recall.possibly' : 'recall.got', { hospital: name })}</p>
      ${reasons.map((reason) => html`<p class="reason">${words(`recallReason.${reason}`)}</p>`)}
      ${level ? html`<p>${words(`recall.level.${level}`)}</p>` : omitted}
      <ol class="steps"><li>${words('recall.call', { hospital: name, lot: reference })}</li><li>${words('recall.doNotStop')}</li><li>${words('recall.unwell')}</li></ol>
      ${contactOf(here, hospital, 'recall.contact')}`;
  }
  if (kind === 'recall-undone') return html`<p>${words('recall.undone', { product: about, lot: reference })}</p>`;
  if (kind === 'study-changed') return html`<p>${words('notice.studyChanged')}</p><p><a href="#research">${words('page.research')}</a></p>`;
  if (kind === 'recall-misdirected') return html`<p>${words('recall.misdirected', { product: about, lot: reference })}</p>`;
  if (kind === 'verdict-changed') return html`<p>${words('notice.verdictChanged', { hospital: name, time: time(moment) })}</p>${contactOf(here, hospital)}`;
  if (kind === 'other-file') return html`<p>${words('notice.otherFile', { hospital: names.hospital(about) })}</p>${contactOf(here, about)}`;
  return html`${kind === 'unjustified' ? html`<p>${words('notice.unjustified', { hospital: name, count: times.length, time: listed(times.map((each) => time(each))) })}</p>` : omitted}
    ${said ? html`<blockquote>${said}</blockquote>` : omitted}${contactOf(here, hospital)}`;
}

/**
 * @param {any} here
 * @param {Message} message
 * @param {Details} details
 */
async function requestParts(here, message, { about, time: moment, words: said, answer }) {
  const { kind, record, outcome, is_erased: isErased } = message;
  const failed = (/** @type {unknown} */ error) => html`<p role="alert">${words('messages.noState', { why: troubleWords(error) })}</p>`;
  const onLedger = kind === 'erasure' ? erasureInWords(here, message) : kind === 'correction' && record ? correctionState(here, message) : null;
  return html`
    ${about ? html`<p class="subject">${about}${moment ? html`<br>${time(moment)}` : omitted}</p>` : omitted}
    ${said ? html`<p class="written">${said}</p>` : omitted}
    ${await onLedger?.catch(failed) ?? omitted}
    <div class="reply tight ${outcome ? '' : 'open'}" data-state=${outcome ?? 'open'}>
      <p><strong>${stateOf(here, message)}</strong></p>${answer ? html`<p class="written">${answer}</p>` : omitted}
    </div>
    ${outcome === 'declined' ? html`<p class="soft">${words('messages.appeal')}</p>` : omitted}
    ${isErased ? html`<p class="soft">${words('messages.isErased')}</p>` : withdrawal(here, message)}`;
}

/**
 * @param {any} here
 * @param {Message} message
 */
function stateOf({ names }, { kind, hospital, outcome, ended, due }) {
  const places = { hospital: names.hospital(hospital), day: day(ended ?? due) };
  if (!outcome) return words(Date.parse(due ?? '') < nowS() * 1000 ? 'state.late' : kind === 'erasure' ? 'state.openErasure' : 'state.open', places);
  return words([`state.${kind}.${outcome}`, `state.${outcome}`].find(hasWords) ?? 'state.answered', places);
}

/**
 * An answer is only a promise. The ledger says whether a corrected version exists.
 * @param {any} here
 * @param {Message} message
 */
async function correctionState({ me }, { record, outcome }) {
  const { newest, twins } = await get(me, `/v1/records/${record}`);
  if (newest === record) return outcome === 'agreed' ? html`<p>${words('messages.notCorrected')}</p>` : omitted;
  return html`<p class="corrected">${words('messages.corrected')}</p>${twins ? html`<p>${words('messages.twinsStay')}</p>` : omitted}`;
}

/**
 * @param {any} here
 * @param {Message} message
 */
function withdrawal(here, { id, kind, hospital, patient, outcome }) {
  const withdraw = doing(async () => {
    await sendRequest(here.me, { hospital, patient, id, kind: 'withdrawal' });
    await here.show();
    say(words('messages.withdrawn', { hospital: here.names.hospital(hospital) }));
  });
  const label = words(outcome ? 'messages.erase' : kind === 'erasure' ? 'messages.withdrawErasure' : 'messages.withdraw');
  const text = words('messages.eraseAsk', { hospital: here.names.hospital(hospital) });
  return html`<div class="withdrawal no-print">${sure(`withdraw-${id}`, label, text, words('messages.eraseSure'), withdraw)}</div>`;
}
