// A patient's file as a document that a person can read and print: name, summary, records, who may read, and who has looked.
import { Account } from '../js/account.js';
import { get, nowS } from '../js/node.js';
import { day, time, words, wordsWith } from '../words/words.js';
import { sentenceOf } from './activity/cards.js';
import { personOf } from './activity/person.js';
import { AccessHistory } from './activity/history.js';
import { newestFirst, visitsOf } from './activity/visits.js';
import { recallsOf } from './chart/chart.js';
import { gapLines, overviewAfterCopying } from './gaps.js';
import { ownPurpose } from './my_records.js';
import { isStanding, isToRead } from './names.js';
import { onlyThere } from './own_charts.js';
import { printedRecords } from './printed_records.js';
import { peopleOf, sentence, span, terms } from './provisions.js';
import { failures, RecordFile } from './record_list.js';
import { html, omitted, render } from './template.js';
import { doing, h, lead, present, printOnEachSheet } from './view.js';

const AT_ONCE = 64;

/** @param {any} here */
export function show(here) {
  const [told, place] = [h('div', { class: 'stack no-print' }), h('div')];
  const make = doing(async (/** @type {HTMLElement} */ button) => {
    const overview = await overviewAfterCopying(here, here.patient, told);
    const made = place.isConnected && await documentOf(here, overview, told);
    // They have signed out meanwhile, or have gone to another page.
    if (!place.isConnected) return;
    render(made, place);
    button.hidden = !place.querySelector('#incomplete');
    printOnEachSheet(here.names.patient(here.patient));
    /** @type {HTMLElement} */ (place.querySelector('#print')).focus();
  });
  const start = h('button', { class: 'main', id: 'make', onclick: make }, words('document.make'));
  // "Get a PDF" has asked for it already.
  if (here.argument === 'make') start.click();
  return html`<div class="no-print"><h1>${words('page.document')}</h1>${lead(words('document.lead'))}
    <p>${start}</p></div>${told}${place}`;
}

/**
 * @param {any} here
 * @param {import('./gaps.js').Overview} overview
 * @param {HTMLElement} told where the progress is shown
 */
async function documentOf(here, overview, told) {
  const { names, patient } = here;
  await names.lookPatients([patient]);
  const { gaps, summary, records, appendices } = await recordsPart(here, overview, told);
  const rules = await rulesPart(here);
  const looks = await looksPart(here);
  return html`<p class="no-print"><button class="main" id="print" @click=${() => print()}>${words('document.print')}</button></p>
    <article id="document">
      <header><h2>${words('document.title', { who: names.patient(patient) })}</h2>
        <p class="soft">${words('document.made', { time: time(nowS() * 1000), hospital: names.hospital(here.hospitals.member) })}</p>
        ${patient === here.me.did ? omitted : html`<p>${words('document.partHidden')}</p>`}</header>
      ${gaps.length ? html`<section class="card alarm tight" id="incomplete"><p class="kind">${words('document.incomplete')}</p>${present(gaps)}
        <p>${words('document.again')}</p></section>` : omitted}
      <section id="summary"><h2>${words('chart.title')}</h2>${summary}</section>
      <section id="records"><h2>${words('document.records')}</h2>${records}</section>
      <section id="rules"><h2>${words('document.rules')}</h2>${rules}</section>
      <section id="looks"><h2>${words('document.looks')}</h2>${looks}</section>
      ${appendices}
    </article>`;
}

/**
 * Open every current record. What cannot be opened is named in `gaps`.
 * @param {any} here
 * @param {import('./gaps.js').Overview} overview
 * @param {HTMLElement} told
 */
async function recordsPart(here, overview, told) {
  /** @type {import('./chart/contents.js').RecordFile} */
  const file = new RecordFile(here, here.patient, ownPurpose(here), overview);
  const failed = [];
  for (const { category } of file.kinds) {
    const listed = await file.list(category);
    for (let at = 0; at < listed.length; at += AT_ONCE) failed.push(...await file.open(listed.slice(at, at + AT_ONCE), told));
  }
  // These records wait for a clinician's release, so the document lacks them.
  const waiting = file.kinds.reduce((sum, each) => sum + each.waiting, 0);
  file.recalls = await recallsOf(file, true);
  const { summary, records, appendices } = printedRecords(file);
  const gaps = [...gapLines(here, overview.incomplete ?? []), ...failures(here, failed), ...waiting ? [html`<p>${words('records.waits', { count: waiting })}</p>`] : []];
  return { gaps, summary, appendices, records: records.length || gaps.length ? records : html`<p>${words('records.none')}</p>` };
}

/** @param {any} here */
async function rulesPart(here) {
  const { me, names, patient, offers } = here;
  // 'allowed' is the page Sharing. A delegate who may not decide about consents does not have it.
  if (!offers('allowed')) return html`<p>${words('document.rulesClosed')}</p>`;
  const account = await Account.load(here);
  const [rules, { delegates = [] }, { treatments }, { rule, studies }] = await Promise.all([
    account.allRules(), get(me, `/v1/people/${patient}`), account.treatments(),
    // Somebody from whom a topic is hidden may not know of research.
    get(me, `/v1/research/${patient}`).catch((error) => (error.status === 403 ? { rule: null, studies: [] } : Promise.reject(error))),
  ]);
  const consents = rules.filter(isStanding);
  await names.look([...consents.flatMap(({ provision }) => peopleOf(provision)), ...delegates.map((/** @type {any} */ { delegate }) => delegate)]);
  if (offers('care-team') && consents.some(({ provision }) => provision.care_teams.length)) await names.teams(patient);
  const items = [
    ...consents.map((each) => h('div', {}, onlyThere(here, account, each), h('p', {}, sentence(here, each)), terms(here, each), span(each),
      each.kind === 'exclusion' && isToRead(each.provision) && h('p', { class: 'soft' }, words(each.emergency ? 'allowed.evenThen' : 'allowed.butThen')))),
    ...delegates.map((/** @type {any} */ { delegate, until }) => words('document.delegate', { who: names.person(delegate).name, day: day(until) })),
    ...treatments.filter((/** @type {any} */ { status }) => status !== 'excluded')
      .map((/** @type {any} */ { member }) => words('document.treatment', { hospital: names.hospital(member) })),
    ...rule?.status === 'set' || studies.length ? [words('document.research')] : [],
  ];
  return html`${items.length ? html`<ul class="lines">${items.map((each) => html`<li>${each}</li>`)}</ul>` : html`<p>${words('home.noReaders')}</p>`}
    <p class="soft">${words('document.emergencies')}</p>`;
}

/** @param {any} here */
async function looksPart(here) {
  const { me, names, patient } = here;
  const status = await get(me, '/v1/status');
  const [history, account] = await Promise.all([AccessHistory.open(here, status), Account.load(here)]);
  const cases = await account.list('cases');
  while (history.hasOlder) await history.loadPage();
  if (history.looks.isCheckable) await history.looks.check();
  names.learn(cases);
  const emergencies = history.trail.cases(cases);
  const rows = [
    ...emergencies.map((/** @type {any} */ each) => {
      const { name, about } = names.person(each.practitioner);
      return { time: each.time, text: wordsWith('seen.opened', { who: html`<strong>${name}</strong>` }), about };
    }),
    ...visitsOf(history.accessesBeside(emergencies).filter((line) => !history.isOwn(line)), patient).map((visit) => {
      const person = personOf(names, visit.first);
      return { time: visit.first.time, text: sentenceOf(visit, person), about: person.about };
    }),
  ].sort(newestFirst);
  return html`${history.warning || omitted}
    ${rows.length ? html`<ul class="lines">${rows.map((each) => html`
      <li><p>${each.text}</p><p class="soft">${[time(each.time), each.about].filter(Boolean).join(' · ')}</p></li>`)}</ul>` : html`<p>${words('document.nobody')}</p>`}
    ${status.history_from > 1 ? html`<p>${words('seen.newer')}</p>` : omitted}
    ${history.looks.note(() => history.looks.check(), true)}`;
}
