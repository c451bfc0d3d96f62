// A patient's first page: what needs an answer, who looked this week, what is new, and who has access.
import { Account } from '../js/account.js';
import { updatePerson } from '../js/keyring.js';
import { get, getAll, HISTORY_MISSING, nowS } from '../js/node.js';
import { day, hasWords, listed, loadMoreWords, locale, number, time as timeInWords, words, wordsWith } from '../words/words.js';
import { badge, personOf } from './activity/cards.js';
import { newsOf } from './activity/news.js';
import { emergencyCard, isRecent, noticesOf, RECENT_MS } from './activity/notices.js';
import { dayOf, groupsOf, newestFirst, summarized } from './activity/visits.js';
import { loadWeek } from './activity/week.js';
import { WEEK_MS } from './checked.js';
import { actorsOf, isStanding, isToRead, kindsAmong } from './names.js';
import { html, omitted, render } from './template.js';
import { doing, h, icon, troubleWords } from './view.js';

/**
 * @typedef {import('./activity/visits.js').Line} Line
 * @typedef {import('./activity/week.js').Week} Week
 */

const PEOPLE_SHOWN = 4;
const OTHERS_NAMED = 12;
const OPENED_NOTHING = ['listed', 'office'];
const READERS_SHOWN = 6;
const RECORDS_ASKED = 50;

/** @param {{ came: string }} looker */
const hasOpened = ({ came }) => !OPENED_NOTHING.includes(came);

/** @param {any} here */
export async function show(here) {
  const { me, names, patient, offers } = here;
  const status = await get(me, '/v1/status');
  const account = Account.load(here);
  const accountOrChart = account.catch(() => new Account(here));
  const [person, loading] = [get(me, `/v1/people/${patient}`), loadWeek(here, status, accountOrChart)];
  // The emergencies and the people of the week must be shown also if one of the other parts fails.
  const failed = () => html`<p class="soft not-loaded">${words('home.notLoaded')}</p>`;
  const [week, about, requests, forOthers, records, readers, news] = await Promise.all([
    loading.then((loaded) => weekSection(here, loaded)), person,
    offers('allowed') && status.protocol.version >= 2 ? requestLines(here, account).catch(() => [task('requests', '#allowed', words('home.noRequests'))]) : [],
    patient === me.did ? familyTasks(here).catch(() => [task('family-requests', '#acting', words('home.noFamily'))]) : [],
    newRecords(here, account).catch(failed), offers('allowed') ? readerList(here, account, person, loading).catch(failed) : null, newsOf(here, status),
    names.hasPatient(patient) || names.lookPatients([patient]).catch(() => null), // Without a name, the page has its title.
  ]);
  const tasks = [...patient === me.did ? ownTasks(about) : [], ...requests, ...forOthers];
  return html`
    <h1>${names.patientName(patient) || (patient === me.did && me.name) || words('home.title')}</h1>
    <div class="home">
      ${news}${me.mayHaveLostPhone && patient === me.did ? lostPhone(here) : omitted}
      ${tasks.length ? html`<section id="tasks" class="tasks"><h2 class="heard">${words('home.tasks')}</h2><ul>${tasks}</ul></section>` : omitted}
      ${week}
      <div class="stack">
        ${patient === me.did ? (about.successions ?? []).map((/** @type {any} */ each) => successionCard(names, each)) : omitted}
        ${part('new', words('home.new'), records, '#records/summary', words('home.toRecords'))}
        ${readers ? part('readers', words('home.readers'), [readers, shareButton()], '#allowed', words('home.toSharing')) : omitted}
        ${part('to-messages', words('page.messages'), html`<p>${words('home.messages')}</p>`, '#messages', words('home.toMessages'))}
      </div>
    </div>`;
}

/**
 * A busy week is shown at once. Its verdict follows when the rest of its proof is checked.
 * @param {any} here
 * @param {Awaited<ReturnType<typeof loadWeek>>} loaded
 */
async function weekSection(here, { week, proveRest }) {
  const section = h('section', { id: 'week' });
  /** @type {(shown: Week, cards: unknown, checks: unknown) => unknown} */
  const draw = (shown, cards, checks) => render(html`
    <h2 class="answer">${headline(shown)}</h2>
    <div class="checks">${checks}</div>
    <div class="stack">${cards}</div>`, section);
  const cards = await weekCards(here, week);
  if (!proveRest) {
    draw(week, cards, week.checked);
    return section;
  }
  draw(week, cards, html`<p class="soft">${words('home.checking')}</p>`);
  proveRest().then(async (whole) => draw(whole, await weekCards(here, whole), whole.checked)).catch(async (error) => {
    await loadMoreWords().catch(() => null); // Without them, the error's own text is shown.
    const alarm = error.code === HISTORY_MISSING ? omitted : html`<p class="card alarm">${troubleWords(error)}</p>`;
    draw(week, cards, [alarm, week.checked]);
  });
  return section;
}

/**
 * @param {any} here
 * @param {Week} week
 */
async function weekCards(here, week) {
  const recent = week.lines.filter(({ time }) => Date.parse(time) > nowS() * 1000 - RECENT_MS);
  const [emergencies, notices] = await Promise.all([Promise.all(week.emergencies.filter(isRecent).map((each) => emergencyCard(here, each))), noticesOf(here, recent)]);
  const hasCard = (/** @type {Line} */ line) => week.emergencies.some((each) => each.patient === line.patient && each.practitioner === line.actor);
  const people = week.people.filter(hasOpened).filter(({ came, newest }) => came !== 'opened' || !hasCard(newest));
  return [emergencies, notices, peopleCard(here, people)];
}

const shareButton = () => html`<p class="row"><a class="button" id="share" href="#let-in">${words('page.let-in')}</a></p>`;

/** @param {any} here */
function lostPhone(here) {
  const no = doing(async () => {
    here.me.mayHaveLostPhone = false;
    if (here.isKept) await updatePerson(here.me);
    await here.show();
  });
  return html`<section class="card tight" id="lost-phone"><h2>${words('home.lostPhone')}</h2><p>${words('home.lostPhoneWhy')}</p>
    <p class="row"><a class="button main" href="#openers/lost">${words('home.lostPhoneYes')}</a><button @click=${no}>${words('home.lostPhoneNo')}</button></p></section>`;
}

/** @param {{ people: { came: string, newest: Line }[], isWhole: boolean }} week */
function headline({ people, isWhole }) {
  // A hospital that keeps a copy is in the list but is no person.
  const count = people.filter(hasOpened).filter(({ newest: { origin, actor } }) => origin === 'ehr' || actor.startsWith('did:')).length;
  if (!count && people.length && isWhole) return words('home.noReader');
  if (!count) return words(isWhole ? 'home.nobody' : 'home.nobodyKnown');
  return words(isWhole ? 'home.looked' : 'home.lookedAtLeast', { count });
}

/** @type {(id: string, title: string, content: unknown, href: string, label: string) => unknown} */
const part = (id, title, content, href, label) => html`
  <section class="card tight" id=${id}><h2>${title}</h2>${content}<a class="onward" href=${href}>${label}</a></section>`;

/**
 * The newest people of the week, and the names of the others.
 * An emergency in which nothing was read has its own card instead.
 * @param {any} here
 * @param {Week['people']} people
 */
function peopleCard({ names }, people) {
  const when = new Intl.DateTimeFormat(locale(), { day: 'numeric', month: 'short', hour: 'numeric', minute: '2-digit' });
  /** @param {typeof people[0]} looker */
  function row({ came, newest, count, records }) {
    const { name, about } = personOf(names, newest);
    return html`
      <li class="visit" data-came=${came}>${badge(names, newest)}
        <div>
          <p>${wordsWith(`seen.${came}`, { who: html`<strong>${name}</strong>`, what: kindsAmong(Object.keys(records)), count })}</p>
          <p class="soft">${about && `${about} · `}<span class="when">${when.format(new Date(newest.time))}</span></p>
        </div>
      </li>`;
  }
  const link = html`<a class="onward" id="all-activity" href="#seen">${words('home.toActivity')}</a>`;
  const others = people.slice(PEOPLE_SHOWN).map(({ newest }) => personOf(names, newest).name);
  return !people.length ? link : html`<div class="card"><ul class="lookers">${people.slice(0, PEOPLE_SHOWN).map(row)}</ul>
    ${others.length ? html`<p class="also">${words('home.others', { names: listed(firstOf(others, OTHERS_NAMED)) })}</p>` : omitted}${link}</div>`;
}

/**
 * The first names of a list, and then how many more it has.
 * @param {unknown[]} names
 * @param {number} count
 */
const firstOf = (names, count) => [...names.slice(0, count), ...names.length > count ? [words('home.more', { count: names.length - count })] : []];

/** @type {(kind: string, count: number) => string} */
const countInWords = (kind, count) => words(hasWords(`count.${kind}`) ? `count.${kind}` : 'count.record', { count });

/** @type {(id: string, href: string, text: unknown, isAlarm?: boolean) => unknown} */
const task = (id, href, text, isAlarm = false) => html`
  <li class=${isAlarm ? 'alarm' : ''} id=${id}><a href=${href}>${icon(isAlarm ? 'alert' : 'info')}<span>${text}</span></a></li>`;

/** @param {any} person what the node says about the signed-in patient */
const ownTasks = ({ recovery, moved_practitioners: moved = [] }) => [
  // Attack: those whom the patient chose take the key over, and the patient never opens the page that says so.
  recovery?.under_way.length > 0 && task('new-key', '#recovery', html`<strong>${words('recovery.pending')}.</strong> ${words('seen.newKey')}`, true),
  moved.length > 0 && task('moved-away', '#allowed', words('seen.moved')),
  recovery?.shared_hospital && task('one-hospital', '#recovery', words('seen.oneHospital')),
].filter(Boolean);

/**
 * One line for all requests, so that they do not push the people of the week off the screen.
 * @param {any} here
 * @param {Promise<Account>} account
 */
async function requestLines({ names }, account) {
  const requests = await (await account).list('requests', { open: true });
  names.learn(requests.map((each) => ({ ...each, actor: each.practitioner })));
  return requests.slice(0, 1).map(({ practitioner }) =>
    task('requests', '#allowed', wordsWith('home.asks', { who: html`<strong>${names.person(practitioner).name}</strong>`, count: requests.length })));
}

/**
 * A line for each child or other person whose requests wait for the signed-in patient.
 * @param {any} here
 */
async function familyTasks({ me, names }) {
  const family = await getAll(me, `/v1/people/${me.did}/represented`, {}, 'patients', 'after');
  const waiting = family.filter(({ activated, requests, until }) => !activated && requests > 0 && Date.parse(until) > nowS() * 1000);
  await names.lookPatients(waiting.map(({ patient }) => patient));
  return waiting.map(({ patient, requests: count }, i) => task(`family-requests-${i}`, '#acting',
    wordsWith('home.asksFor', { who: html`<strong>${names.patientName(patient) ?? names.represented(patient)}</strong>`, count })));
}

/**
 * Says that another hospital has taken over from one of the patient's, or that the network votes on this.
 * @param {any} names
 * @param {any} succession
 */
function successionCard(names, { member, successor, status, time, excluded }) {
  const places = { hospital: names.hospital(member), successor: names.hospital(successor), day: day(time) };
  return html`<p class="card soft succession">${words(status === 'done' ? 'seen.succeeded' : 'seen.toSucceed', places)} ${
    excluded ? words('seen.successorExcluded', places) : omitted}</p>`;
}

/**
 * What hospitals have added to the account's charts this week, by day. The ledger says that, so no record is opened.
 * @param {any} here
 * @param {Promise<Account>} account
 */
async function newRecords({ me }, account) {
  const { charts } = await account;
  /** @type {{ records: Line[], next?: string }[]} */
  const lists = await Promise.all(charts.map((chart) => get(me, '/v1/records', { patient: chart, limit: RECORDS_ASKED })));
  const cutOnMs = Math.max(...lists.filter(({ next }) => next).map(({ records }) => dayOf(records.at(-1)?.time ?? 0)));
  const added = lists.flatMap(({ records }) => records).sort(newestFirst)
    .filter(({ time, erasure, entered_in_error: isWrong }) => Date.parse(time) > nowS() * 1000 - WEEK_MS && !erasure && !isWrong);
  /** @param {Line[]} ofDay */
  function sentence(ofDay) {
    const [{ time, category }] = ofDay;
    if (dayOf(time) <= cutOnMs) return words('home.addedMany', { time: timeInWords(time), what: countInWords(category, 1), count: number(ofDay.length) });
    const [{ records }] = summarized(ofDay.map((each) => ({ record: each.record, category: each.category })));
    return words('home.added', { day: day(time), what: listed(Object.entries(records).map(([kind, count]) => countInWords(kind, count))) });
  }
  const sentences = groupsOf(added, ({ time }) => dayOf(time)).map(sentence);
  return (sentences.length ? sentences : [words('home.nothingNew')]).map((each) => html`<p>${each}</p>`);
}

/**
 * The provisions of a consent that let somebody read.
 * @param {any} provision
 * @returns {any[]}
 */
const permitsIn = (provision) => (!isToRead(provision) ? [] : provision.effect === 'deny' ? provision.provisions.flatMap(permitsIn) : [provision]);

/**
 * Everybody whom an emergency, a consent, a treatment, a delegation or a research rule lets read.
 * @param {any} here
 * @param {Promise<Account>} loadingAccount
 * @param {Promise<any>} person what the node says about the patient
 * @param {ReturnType<typeof loadWeek>} week
 */
async function readerList({ me, names, patient }, loadingAccount, person, week) {
  const account = await loadingAccount;
  const [{ delegates = [] }, { week: { emergencies } }, consents, { treatments }, research] = await Promise.all([
    person, week, account.rules(), account.treatments(), get(me, `/v1/research/${patient}`),
  ]);
  const permits = consents.filter((each) => each.kind === 'consent' && isStanding(each)).flatMap(({ provision }) => permitsIn(provision));
  const helpers = delegates.filter((/** @type {any} */ { scopes }) => scopes.includes('read')).map((/** @type {any} */ { delegate }) => delegate);
  /** @type {string[]} */
  const people = [...permits.flatMap(({ practitioners }) => practitioners), ...helpers];
  const opened = emergencies.filter(({ until, status }) => Date.parse(until) > nowS() * 1000 && status !== 'unjustified').map(({ practitioner }) => practitioner);
  await names.look([...people, ...opened]);
  const members = [...permits.flatMap(({ members: whole, roles }) => [...whole, ...roles.map((/** @type {string} */ role) => role.split('/')[0])]),
    ...treatments.filter((/** @type {any} */ { status }) => status !== 'excluded').map((/** @type {any} */ { member }) => member)];
  const readers = [...new Set([
    ...opened.filter((did) => !names.excluding(did, consents).some((/** @type {any} */ { emergency }) => emergency))
      .map((did) => words('home.inEmergency', { who: names.person(did).name })),
    permits.some((each) => !actorsOf(each).length) && words('home.everybody'),
    ...people.filter((did) => !names.excluding(did, consents).length).map((did) => names.person(did).name),
    permits.some(({ care_teams: teams }) => teams.length) && words('home.careTeam'),
    ...members.map((member) => words('home.staffOf', { hospital: names.hospital(member) })),
    (research.rule?.status === 'set' || research.studies.length > 0 || permits.some(({ studies }) => studies.length)) && words('home.research'),
  ].filter(Boolean))];
  if (!readers.length) return html`<p>${words('home.noReaders')}</p>`;
  return html`
    <ul class="chips">${firstOf(readers, READERS_SHOWN).map((name) => html`<li>${name}</li>`)}</ul>
    <p class="soft">${words('home.limits')}</p>`;
}
