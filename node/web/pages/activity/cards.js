// The rows of the page Activity: one for a person and day, and one for the team of a stay.
//
// A line is one access, and a visit has one person's lines of a day. visits.js explains both, and the values of `came`.
// A line's `ground` is set if something other than a consent permitted it, such as 'treatment'. A line of a hospital's
// own log has an id as `line`, and the number of its checkpoint as `seal`. Without that, it has no proof yet.
import { isRefusedOpening } from '../../js/looks.js';
import { hasWords, locale, number, time, words, wordsWith } from '../../words/words.js';
import { deedOf, inWords } from '../looks.js';
import { categoriesOf, endOf, initials, isStanding, kindsAmong, shownKindsOf, together } from '../names.js';
import { iconBadge, personBadge } from '../rows.js';
import { AS_WANTED } from '../scope.js';
import { html, omitted } from '../template.js';
import { doing, h, rows } from '../view.js';
import { unfolding, unfoldingRow } from './folds.js';
import { lettersButton } from './letters.js';
import { blockLink, wrongButton } from './notices.js';
import { personOf } from './person.js';
import { cameOf, isEmergencyRead, studyOf } from './visits.js';

/**
 * @typedef {import('./visits.js').Line} Line
 * @typedef {import('./visits.js').Visit} Visit
 * @typedef {import('./person.js').Person} Person
 */

// 'turnedAway': the patient had blocked them. 'often': they were refused so often that not every attempt is listed.
const REFUSALS = ['refused', 'turnedAway', 'noEmergency', 'often'];

/**
 * If this fails, the rows name the researchers instead.
 * @param {any} here
 * @param {Line[]} lines
 */
export const lookUpStudies = ({ names }, lines) => names.lookStudies(lines.map(studyOf).filter(Boolean)).catch(() => null);

/**
 * @param {any} names
 * @param {Line} line
 */
export function badge(names, line) {
  if (REFUSALS.includes(cameOf(line, '') ?? '')) return iconBadge('block', 'red');
  if (line.action === 'export-for-study') return iconBadge('study');
  return personBadge(personOf(names, line).initials ?? initials(line.actor_name ?? names.hospital(line.member)));
}

/**
 * The first kinds among some records, and whether there are more.
 * @param {Line[]} records
 * @param {number} count
 */
export function briefKinds(records, count) {
  const kinds = [...new Set(records.flatMap(shownKindsOf).map((kind) => kindsAmong([kind])))];
  const what = kinds.slice(0, count).join(', ');
  return kinds.length > count ? words('activity.andMore', { what }) : what;
}

/** @param {Line[]} lines */
const kindsOf = (lines) => kindsAmong(lines.flatMap(shownKindsOf));

/** @param {Line[]} lines daily ones */
const shownIn = (lines) => [...new Set(lines.map(({ what, source }) => inWords(what, source)))].join('; ');

/** @param {string} moment */
const clock = (moment) => new Intl.DateTimeFormat(locale(), { timeStyle: 'short' }).format(new Date(moment));

/**
 * Whether a consent was given after all these refusals, and is for what was refused.
 * @param {any} consent
 * @param {Line[]} refused
 */
const allowsSince = ({ time: given, provision: { categories, records } }, refused) => refused.every((line) =>
  given > line.time && (!categories.length || categoriesOf(line).every((/** @type {string} */ kind) => categories.includes(kind)))
  && (!records.length || records.includes(line.record)));

/**
 * What has permitted a read, and who gave it. Null for an emergency, and for a reader who acts for the patient.
 * @param {any} here
 * @param {Line} line
 * @returns {string | null}
 */
function basisOf({ consents, me, names, patient }, line) {
  if (line.ground) return words(`ground.${line.ground}`);
  if (!line.consent || cameOf(line, '') !== 'read') return null;
  const rule = consents.find((/** @type {any} */ { consent, copies }) => [consent, ...copies].includes(line.consent));
  // Not every delegate gets the consents, and nobody those of a linked account.
  if (!rule) return words('ground.unknownConsent');
  // In a chart that she has activated, her account is a delegate.
  const signer = rule.delegate ?? patient;
  if (signer === me.did) return words('ground.consent');
  return signer === patient ? words('ground.ownConsent') : words('ground.delegate', { who: names.person(signer).name });
}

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
  // `isLetIn`: a consent to them stands. `isHelper`: they act for the patient. `ended` is when their last consent
  // ended, and is said only if nothing else explains the access.
  const isLetIn = allowing.some((consent) => isStanding(consent) && (!wasRefused || allowsSince(consent, lines)));
  const isExcluded = wasRefused && names.excluding(actor, consents).length > 0;
  const isHelper = delegates.some((/** @type {any} */ each) => each.delegate === actor);
  const ended = !isLetIn && !grounds.length && !isHelper && !wasRefused && !isEmergencyRead(visit) && allowing.map(endOf).sort().at(-1);
  const stopAt = `#allowed/${encodeURIComponent(actor)}`;
  const notes = [
    ...new Set(lines.map((line) => basisOf(here, line))),
    ...new Set(lines.filter((line) => came === 'read' && !line.ground && !isEmergencyRead(visit)).map(({ purpose }) => `readFor.${purpose}`).filter(hasWords).map((key) => words(key))),
    isRefusedOpening(/** @type {any} */ (first)) && words('activity.fromLog', { hospital: names.hospital(first.member) }),
    isEmergencyRead(visit) && words('seen.byEmergency'),
    ...came === 'mistaken' ? new Set(lines.map((line) => deedOf(/** @type {any} */ (line)))) : [],
    isExcluded && words('seen.excluded'), ended && words('seen.ended', { time: time(ended) }), wasRefused && isLetIn && words('seen.letIn'),
    wasRefused && !isExcluded && names.restricting(actor, consents).length > 0 && words('seen.staysPrivate'),
  ];
  const action = wasRefused
    ? !isLetIn && !isExcluded && offers('let-in') && html`<a class="button allow" href="#let-in/${encodeURIComponent(AS_WANTED + actor)}">${words('seen.allow')}</a>
      <a class="button block" href=${stopAt}>${words('seen.block')}</a>`
    : (isLetIn || isHelper || mayObject) && html`<a class="button stop" href=${stopAt}>${words('seen.stop')}</a>`;
  const page = { copied: 'copies', exported: 'research', turnedAway: 'allowed' }[came];
  const onward = offers(page) && page && html`<a class="button" href="#${page}">${words(`page.${page}`)}</a>`;
  return html`
    ${notes.filter(Boolean).map((note) => html`<p class="soft">${note}</p>`)}
    <div class="row actions">${action || omitted}${onward || omitted}${wrongButton(here, first)}</div>`;
}

/**
 * @param {Visit} visit
 * @param {Person} person
 */
export const sentenceOf = ({ came, first, lines }, { name }) => wordsWith(`seen.${came}`, {
  who: html`<b>${name}</b>`, what: came === 'shown' ? shownIn(lines) : kindsOf(lines.filter(({ same }) => !same)), count: first.said?.count ?? lines.length,
});

/**
 * @param {any} here
 * @param {Visit} visit
 */
function openedVisit(here, visit) {
  const { came, first, lines } = visit;
  // The row has a study's title, and this its researcher.
  const person = came === 'exported' ? here.names.person(first.actor, first.actor_role) : personOf(here.names, first);
  return html`<p>${sentenceOf(visit, person)}</p>${standingOf(here, visit)}${lettersButton(here, visit)}${timeRows(here, lines)}`;
}

/**
 * @param {any} here
 * @param {Visit} visit
 * @param {boolean} isUnfolded
 */
export function personRow(here, visit, isUnfolded) {
  const { came, first, lines } = visit;
  const { name, about } = personOf(here.names, first);
  const what = came === 'shown' ? shownIn(lines) : briefKinds(lines.filter(({ same }) => !same), 1);
  const places = { what, refused: html`<b>${words('activity.refused')}</b>` };
  const deed = wordsWith(isEmergencyRead(visit) ? 'brief.inEmergency' : `brief.${came}`, places);
  const row = { badge: badge(here.names, first), title: name, aside: clock(first.time), deed, note: about };
  return html`<article data-came=${came}>${unfoldingRow(row, () => openedVisit(here, visit), isUnfolded)}</article>`;
}

/**
 * @param {any} here
 * @param {import('./visits.js').Team} team
 * @param {boolean} isUnfolded
 */
export function teamRow(here, { member, people }, isUnfolded) {
  const { names } = here;
  /** @param {Visit} visit */
  function row(visit) {
    const person = personOf(names, visit.first);
    const role = person.about.replace(names.hospital(member), '').replace(/^, |, $/, '');
    const title = html`<span><strong>${person.name}</strong> <span class="soft">${role}</span></span>
      <span class="soft times">${words('activity.times', { count: visit.lines.length })}</span>`;
    return html`<li data-came=${visit.came}>${unfolding(title, () => openedVisit(here, visit), isUnfolded)}</li>`;
  }
  const count = new Set(people.map(({ who }) => who)).size;
  const team = { badge: iconBadge('hospital'), title: words('activity.team', { count: number(count), hospital: names.hospital(member) }), note: words('activity.teamHint') };
  const content = () => html`<ul>${[...people].sort((a, b) => a.lines.length - b.lines.length).map(row)}</ul>`;
  return html`<article class="team">${unfoldingRow(team, content, isUnfolded)}</article>`;
}

/**
 * A row for each line of a hospital's own log, and one for the lines of each block. An outage's reads keep their own times.
 * The records that are opened again in one minute share a row.
 * @param {any} here
 * @param {Line[]} lines
 */
export function timeRows(here, lines) {
  const groups = together(lines, (/** @type {Line} */ each) => (each.origin === 'repeat' ? `again ${each.seal}` : each.line)
    ?? `${each.height} ${each.claimed_time} ${basisOf(here, each) ?? each.emergency}`);
  // One ground for all is said once, above the rows.
  const hasOneBasis = new Set(lines.map((line) => basisOf(here, line))).size === 1;
  return rows(groups, (/** @type {Line[]} */ same) =>
    h('li', {}, same[0].line ? logRow(here, same) : blockRow(here, same, hasOneBasis ? null : basisOf(here, same[0]))));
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
 * @param {string | null} basis
 */
function blockRow(here, same, basis) {
  const [line] = same;
  const { record, emergency, transaction } = line;
  const isOneCall = here.offers('receipt') && same.every((each) => each.transaction === transaction);
  const about = [record && words('activity.kinds', { what: kindsOf(same) }), emergency && words('seen.inEmergency'), basis];
  const reported = line.claimed_time && words('seen.reported', { time: time(line.time) });
  return html`${timeAnd(line.claimed_time ?? line.time, [...about, reported])}
    ${isOneCall ? html`<a class="to-receipt" href="#receipt/${transaction}">${words('seen.proof')}</a>` : blockLink(here, line)}`;
}
