// A patient's first page: what needs an answer, what is new, who looked this week, and who has access.
import { Account } from '../js/account.js';
import { updatePerson } from '../js/keyring.js';
import { get, getAll, HISTORY_MISSING, nowS } from '../js/node.js';
import { day, listed, loadMoreWords, shortDay, words, wordsWith } from '../words/words.js';
import { badge } from './activity/cards.js';
import { fetchAdded, newRecords } from './activity/new_records.js';
import { personOf } from './activity/person.js';
import { newsOf } from './activity/news.js';
import { emergencyRows, isRecent, noticesOf, RECENT_MS } from './activity/notices.js';
import { dayOf } from './activity/visits.js';
import { loadWeek } from './activity/week.js';
import { iconBadge, linkRow, rowList } from './rows.js';
import { AccessList, loadResearch } from './sharing/access_list.js';
import { leftByGuardians } from './sharing/delegated.js';
import { nameOf } from './sharing/recipients.js';
import { html, omitted, render } from './template.js';
import { doing, h, icon, troubleWords } from './view.js';

/**
 * @typedef {import('./activity/visits.js').Line} Line
 * @typedef {import('./activity/week.js').Week} Week
 */

const PEOPLE_SHOWN = 4;
const OTHERS_NAMED = 12;
// Values of `came` (activity/visits.js) for people who saw a name or a list, but opened no record.
const OPENED_NOTHING = ['shown', 'listed', 'office'];
const READERS_SHOWN = 6;

/** @param {{ came: string }} looker */
const hasOpened = ({ came }) => !OPENED_NOTHING.includes(came);

/** @param {{ came: string, newest: Line }} looker A study, and a hospital that keeps a copy, are no people. */
const isPerson = ({ came, newest: { origin, actor } }) => came !== 'exported' && (origin === 'ehr' || actor.startsWith('did:'));

/** @param {any} here */
export async function show(here) {
  const { me, names, patient, offers } = here;
  // A browser sends six requests at once, so those for which others wait come first.
  const status = get(me, '/v1/status');
  const account = Account.load(here);
  const accountOrChart = account.catch(() => new Account(here));
  const access = offers('allowed') ? AccessList.load(here, account) : null;
  // The emergencies and the people of the week must be shown also if one of the other parts fails.
  const failed = () => words('home.notLoaded');
  const noRequests = () => [task('requests', '#allowed', words('home.noRequests'))];
  const [{ notices, week }, about, requests, forOthers, added, readers, news, list] = await Promise.all([
    status.then(async (known) => weekSection(here, await loadWeek(here, known, accountOrChart))), get(me, `/v1/people/${patient}`),
    status.then(({ protocol }) => (access && protocol.version >= 2 ? requestLines(here, account).catch(noRequests) : [])),
    patient === me.did ? familyTasks(here).catch(() => [task('family-requests', '#acting', words('home.noFamily'))]) : [],
    account.then(({ charts }) => fetchAdded(here, charts)).catch(() => null), access && readerNames(here, access).catch(failed), status.then((known) => newsOf(here, known)),
    access?.catch(() => null), // If the consents do not load, the row about who has access says so.
    names.hasPatient(patient) || names.lookPatients([patient]).catch(() => null), // Without a name, the page has its title.
  ]);
  const tasks = [...patient === me.did ? ownTasks(about, list?.rules ?? []) : [], ...requests, ...forOthers];
  return html`
    <div class="page-head"><h1>${patient === me.did ? names.patientName(patient) || me.name || words('home.title') : words('page.home')}</h1></div>
    <div class="home">
      ${news}${me.mayHaveLostPhone && patient === me.did ? lostPhone(here) : omitted}
      ${tasks.length ? html`<section id="tasks" class="tasks"><h2 class="heard">${words('home.tasks')}</h2><ul>${tasks}</ul></section>` : omitted}
      ${notices}${added?.length ? newRecords(here, added, list?.isComplete ? list.rules : null) : omitted}
      ${week}
      <div class="stack">
        ${patient === me.did ? (about.successions ?? []).map((/** @type {any} */ each) => successionCard(names, each)) : omitted}
        ${pageRows(added, readers)}
        ${offers('let-in') ? html`<a class="button main wide" id="share" href="#let-in">${words('page.let-in')}</a>` : omitted}
      </div>
    </div>`;
}

/**
 * The week's `notices`, such as emergencies, and its people. A busy week is shown at once. Its verdict follows when the rest of its proof is checked.
 * @param {any} here
 * @param {Awaited<ReturnType<typeof loadWeek>>} loaded
 */
async function weekSection(here, { week, proveRest }) {
  const parts = { notices: h('div', { class: 'stack notices' }), week: h('section', { id: 'week' }) };
  /** @type {(shown: Week, cards: unknown, checks: unknown) => void} */
  function draw(shown, cards, checks) {
    render(html`${cards}`, parts.notices);
    render(html`
      <h2 class="answer">${headline(shown)}</h2>
      ${peopleRows(here, shown.people.filter(hasOpened))}
      <div class="checks">${checks}</div>`, parts.week);
  }
  const cards = await weekCards(here, week);
  if (!proveRest) {
    draw(week, cards, week.checked);
    return parts;
  }
  draw(week, cards, html`<p class="soft">${words('home.checking')}</p>`);
  proveRest().then(async (whole) => draw(whole, await weekCards(here, whole), whole.checked)).catch(async (error) => {
    await loadMoreWords().catch(() => null); // Without them, the error's own text is shown.
    const alarm = error.code === HISTORY_MISSING ? omitted : html`<p class="card alarm">${troubleWords(error)}</p>`;
    draw(week, cards, [alarm, week.checked]);
  });
  return parts;
}

/**
 * @param {any} here
 * @param {Week} week
 */
async function weekCards(here, week) {
  const recent = week.lines.filter(({ time }) => Date.parse(time) > nowS() * 1000 - RECENT_MS);
  return Promise.all([emergencyRows(here, week.emergencies.filter(isRecent)), noticesOf(here, recent)]);
}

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

// Unless the week `isWhole`, accesses may be missing, and the sentence must not say that nobody else has looked.
/** @param {{ people: { came: string, newest: Line }[], isWhole: boolean }} week */
function headline({ people, isWhole }) {
  const count = people.filter(hasOpened).filter(isPerson).length;
  if (!count) return words(isWhole ? 'home.nobody' : 'home.nobodyKnown');
  return words(isWhole ? 'home.looked' : 'home.lookedAtLeast', { count });
}

/**
 * @param {Line[] | null} added the new records; null if they could not be loaded
 * @param {string | null} readers who has access, unless a delegate may not see that
 */
const pageRows = (added, readers) => rowList([
  !added?.length && linkRow({ id: 'new', href: '#records/summary' }, {
    badge: iconBadge('folder'), title: words('home.new'), note: words(added ? 'home.nothingNew' : 'home.notLoaded'),
  }),
  readers && linkRow({ id: 'readers', href: '#allowed' }, { badge: iconBadge('hand'), title: words('page.allowed'), note: readers }),
  linkRow({ id: 'to-messages', href: '#messages' }, { badge: iconBadge('mail'), title: words('page.messages') }),
]);

/**
 * The newest people of the week, the names of the others, and then the studies and hospitals.
 * @param {any} here
 * @param {Week['people']} lookers
 */
function peopleRows({ names }, lookers) {
  const people = lookers.filter(isPerson);
  /** @param {Week['people'][number]} looker */
  const row = ({ came, newest }) => linkRow({ href: '#seen', 'data-came': came }, {
    badge: badge(names, newest),
    title: personOf(names, newest).name,
    aside: dayOf(newest.time) === dayOf(nowS() * 1000) ? words('activity.today') : shortDay(newest.time),
    note: ['exported', 'copied'].includes(came) && words(`brief.${came}`),
  });
  const others = people.slice(PEOPLE_SHOWN).map(({ newest }) => personOf(names, newest).name);
  const rest = others.length > 0
    && linkRow({ href: '#seen', class: 'also' }, { title: words('home.more', { count: others.length }), note: listed(firstOf(others, OTHERS_NAMED)) });
  return rowList([...people.slice(0, PEOPLE_SHOWN).map(row), rest, ...lookers.filter((each) => !isPerson(each)).map(row)], { id: 'lookers' });
}

/**
 * The first names of a list, and then how many more it has.
 * @param {unknown[]} names
 * @param {number} count
 */
const firstOf = (names, count) => [...names.slice(0, count), ...names.length > count ? [words('home.more', { count: names.length - count })] : []];

/** @type {(id: string, href: string, text: unknown, isAlarm?: boolean) => unknown} */
const task = (id, href, text, isAlarm = false) => html`
  <li class=${isAlarm ? 'alarm' : ''} id=${id}><a href=${href}>${icon(isAlarm ? 'alert' : 'info')}<span>${text}</span></a></li>`;

// `moved` are the people with a consent who have changed hospital. `shared_hospital`: all whom she chose to recover her
// key are at one hospital now, and the ledger needs two.
/**
 * @param {any} person what the node says about the signed-in patient
 * @param {any[]} rules her consents and exclusions
 */
const ownTasks = ({ recovery, delegates = [], moved_practitioners: moved = [] }, rules) => [
  // Attack: those whom the patient chose take the key over, and the patient never opens the page that says so.
  recovery?.under_way.length > 0 && task('new-key', '#recovery', html`<strong>${words('recovery.pending')}.</strong> ${words('seen.newKey')}`, true),
  leftByGuardians(rules, delegates).length > 0 && task('guardian-left', '#helpers', words('home.guardianLeft')),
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
  // An `activated` chart is her own, so its requests are among hers already.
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
 * Everybody whom Sharing lists as able to read.
 * @param {any} here
 * @param {Promise<AccessList>} access
 */
async function readerNames(here, access) {
  const [list, research] = await Promise.all([access, loadResearch(here)]);
  if (!list.isComplete) return words('home.notLoaded');
  const readers = [
    ...new Set(list.unblockedEmergencies.map(({ practitioner }) => words('home.inEmergency', { who: nameOf(here, practitioner) }))),
    ...list.readers.map((party) => nameOf(here, party)),
  ];
  if (research) readers.push(research.count ? words('who.studies', research) : words('home.research'));
  return readers.length ? listed(firstOf(readers, READERS_SHOWN)) : words('home.noReaders');
}
