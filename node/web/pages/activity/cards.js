// The cards of the page Activity: one for a person and day, and one for the team of a stay.
import { hasWords, locale, number, time, words, wordsWith } from '../../words/words.js';
import { deedOf, staffMember } from '../looks.js';
import { endOf, initials, isStanding, kindsAmong, together } from '../names.js';
import { html, omitted } from '../template.js';
import { doing, h, rows } from '../view.js';
import { unfolding } from './folds.js';
import { lettersButton } from './letters.js';
import { blockLink, wrongButton } from './notices.js';
import { isEmergencyRead } from './visits.js';

/**
 * @typedef {import('./visits.js').Line} Line
 * @typedef {import('./visits.js').Visit} Visit
 * @typedef {{ name: string, about: string, initials?: string }} Person
 */

/**
 * @param {any} names
 * @param {Line} line
 * @returns {Person}
 */
export const personOf = (names, line) => (line.origin === 'ehr' ? staffMember(names, /** @type {any} */ (line)) : names.person(line.actor));

/**
 * @param {any} names
 * @param {Line} line
 */
export const badge = (names, line) => html`<span class="badge" aria-hidden="true">${
  personOf(names, line).initials ?? initials(line.actor_name ?? names.hospital(line.member))}</span>`;

/** @param {Line[]} lines */
const kindsOf = (lines) => kindsAmong(lines.map(({ category }) => category));

/** @param {string} moment */
const clock = (moment) => new Intl.DateTimeFormat(locale(), { timeStyle: 'short' }).format(new Date(moment));

/**
 * Whether a consent was given after all these refusals, and is for what was refused.
 * @param {any} consent
 * @param {Line[]} refused
 */
const allowsSince = ({ time: given, provision: { categories, records } }, refused) => refused.every((line) =>
  given > line.time && (!categories.length || categories.includes(line.category)) && (!records.length || records.includes(line.record)));

/**
 * On what ground somebody acted and whether they still may, as sentences; and what the patient can do about it.
 * @param {any} here
 * @param {Visit} visit
 */
function standingOf(here, visit) {
  const { came, first, lines } = visit;
  const [{ consents, delegates, names, offers }, { actor }] = [here, first];
  // Consents say nothing about emergencies, or about what a hospital does itself.
  /** @type {any[]} */
  const allowing = actor.startsWith('did:') && !['noEmergency', 'opened', 'often'].includes(came) ? names.allowing(actor, consents) : [];
  const wasRefused = came === 'refused';
  const grounds = [...new Set(lines.map(({ ground }) => ground).filter(Boolean))];
  const mayObject = grounds.includes('treatment') || came === 'treats';
  const isLetIn = allowing.some((consent) => isStanding(consent) && (!wasRefused || allowsSince(consent, lines)));
  const isExcluded = wasRefused && names.excluding(actor, consents).length > 0;
  const isHelper = delegates.some((/** @type {any} */ each) => each.delegate === actor);
  const ended = !isLetIn && !grounds.length && !isHelper && !wasRefused && !isEmergencyRead(visit) && allowing.map(endOf).sort().at(-1);
  const stopAt = came === 'treats' ? '#allowed' : isLetIn || mayObject ? `#allowed/${encodeURIComponent(actor)}` : '#helpers';
  const notes = [
    ...grounds.map((ground) => words(`ground.${ground}`)),
    ...new Set(lines.filter((line) => came === 'read' && !line.ground && !isEmergencyRead(visit)).map(({ purpose }) => `readFor.${purpose}`).filter(hasWords).map((key) => words(key))),
    isEmergencyRead(visit) && words('seen.byEmergency'),
    ...came === 'mistaken' ? new Set(lines.map((line) => deedOf(/** @type {any} */ (line)))) : [],
    isExcluded && words('seen.excluded'), ended && words('seen.ended', { time: time(ended) }), wasRefused && isLetIn && words('seen.letIn'),
    wasRefused && !isExcluded && names.restricting(actor, consents).length > 0 && words('seen.staysPrivate'),
  ];
  const action = wasRefused
    ? !isLetIn && !isExcluded && offers('let-in') && html`<a class="button allow" href="#let-in/${encodeURIComponent(actor)}">${words('seen.allow')}</a>`
    : (isLetIn || isHelper || mayObject) && html`<a class="button stop" href=${stopAt}>${words('seen.stop')}</a>`;
  const copies = came === 'copied' && html`<a class="button" href="#copies">${words('page.copies')}</a>`;
  return html`
    ${notes.filter(Boolean).map((note) => html`<p class="soft">${note}</p>`)}
    <div class="row actions">${action || omitted}${copies || omitted}${wrongButton(here, first)}</div>`;
}

/**
 * @param {Visit} visit
 * @param {Person} person
 */
export const sentenceOf = ({ came, first, lines }, { name }) => wordsWith(`seen.${came}`, {
  who: html`<strong>${name}</strong>`, what: kindsOf(lines.filter(({ same }) => !same)), count: first.said?.count ?? lines.length,
});

/**
 * @param {any} here
 * @param {Visit} visit
 * @param {boolean} isUnfolded
 */
export function personCard(here, visit, isUnfolded) {
  const { came, first } = visit;
  const person = personOf(here.names, first);
  return html`
    <article class="card visit" data-came=${came}>
      ${badge(here.names, first)}
      <div>
        <p>${sentenceOf(visit, person)}</p>
        <p class="soft">${person.about && `${person.about} · `}<span class="when">${clock(first.time)}</span></p>
        ${standingOf(here, visit)}
        ${lettersButton(here, visit)}
        ${unfolding(words('seen.each'), () => timeRows(here, visit.lines), isUnfolded)}
      </div>
    </article>`;
}

/**
 * @param {any} here
 * @param {import('./visits.js').Team} team
 * @param {boolean} isUnfolded
 */
export function teamCard(here, { member, people }, isUnfolded) {
  const { names } = here;
  /** @param {Visit} visit */
  function row(visit) {
    const person = personOf(names, visit.first);
    const role = person.about.replace(names.hospital(member), '').replace(/^, |, $/, '');
    const title = html`<span><strong>${person.name}</strong> <span class="soft">${role}</span></span>
      <span class="soft times">${words('activity.times', { count: visit.lines.length })}</span>`;
    const content = () => html`<p>${sentenceOf(visit, person)}</p>${standingOf(here, visit)}${lettersButton(here, visit)}${timeRows(here, visit.lines)}`;
    return html`<li data-came=${visit.came}>${unfolding(title, content, isUnfolded)}</li>`;
  }
  const count = new Set(people.map(({ who }) => who)).size;
  return html`
    <article class="card team">
      <h3>${words('activity.team', { count: number(count), hospital: names.hospital(member) })}</h3>
      <p class="soft">${words('activity.teamHint')}</p>
      <ul>${[...people].sort((a, b) => a.lines.length - b.lines.length).map(row)}</ul>
    </article>`;
}

/**
 * A row for each line of a hospital's own log, and one for the lines of each block.
 * @param {any} here
 * @param {Line[]} lines
 */
export function timeRows(here, lines) {
  const groups = together(lines, (/** @type {Line} */ { emergency, ground, height, line }) => line ?? `${height} ${ground ?? emergency}`);
  return rows(groups, (/** @type {Line[]} */ same) => h('li', {}, same[0].line ? logRow(here, same) : blockRow(here, same)));
}

/**
 * @param {string} moment
 * @param {unknown[]} about
 */
const timeAnd = (moment, about) => html`<span>${time(moment)}<br><span class="soft">${about.filter(Boolean).join(', ')}</span></span>`;

/**
 * @param {any} here
 * @param {Line[]} same
 */
function logRow({ looks }, same) {
  const [line] = same;
  return html`${timeAnd(line.time, [deedOf(/** @type {any} */ (line)), same.length > 1 && `${same.length} ×`, line.same && words('seen.sameRead')])}
    ${line.seal === null ? html`<span class="soft">${words('seen.notSealed')}</span>`
    : html`<button class="plain save-line" @click=${doing(() => looks.saveProof(line))}>${words('check.save')}</button>`}`;
}

/**
 * @param {any} here
 * @param {Line[]} same
 */
function blockRow(here, same) {
  const [line] = same;
  const { record, emergency, ground, transaction } = line;
  const isOneCall = here.offers('receipt') && same.every((each) => each.transaction === transaction);
  return html`${timeAnd(line.time, [record && words('activity.kinds', { what: kindsOf(same) }), emergency && words('seen.inEmergency'), ground && words(`ground.${ground}`)])}
    ${isOneCall ? html`<a class="to-receipt" href="#receipt/${transaction}">${words('seen.proof')}</a>` : blockLink(here, line)}`;
}
