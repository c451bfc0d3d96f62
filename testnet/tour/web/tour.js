// The page of a test network's tour: a door for each role, the steps, and beside them the network or two people's screens.
import { getOpen, postOpen } from '../../../node/web/js/node.js';
import { html, omitted, render } from '../../../node/web/pages/template.js';
import { chooseLanguage, language, LANGUAGES, listed, loadMoreWords, loadWords, loadWordsOf, number, words } from '../../../node/web/words/words.js';
import { showNetwork } from './network_view.js';
import { doorsOf, nextStep, ON_SCREENS, screensAfter, stateOf, STEPS, USES } from './plan.js';

/** @typedef {import('./plan.js').Tour} Tour */

const [BUSY_MS, IDLE_MS] = [300, 2000];

/** @type {Tour | null} */
let tour = null;
/** Why the last request has failed. */
let trouble = '';
// The tab beside the steps: 'network' or 'screens'.
let stage = 'network';
/** The newest step. It is unfolded. */
let current = '';
/** @type {Record<string, HTMLIFrameElement>} */
let screens = {};
/** The windows of the screens that have drawn their page. */
const shown = new WeakSet();
const network = document.createElement('div');
let hasBegunWeek = false;
// Counts the requests, so that a late response does not overwrite a newer state.
let asked = 0;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let timer;

/** @param {string} name the name of a member of a test network */
const hospital = (name) => `${name[0].toUpperCase()}${name.slice(1)}`;

/** @param {unknown} error */
function troubleOf(error) {
  const { code, message } = /** @type {{ code?: string, message: string }} */ (error);
  return code === 'node.unreachable' ? words('tour.away') : message;
}

/**
 * Load the screens again. They are new elements, because another address would add to the browser's history.
 * @param {Tour} now
 */
function loadScreens(now) {
  screens = Object.fromEntries(Object.entries(screensAfter(now, current, language())).map(([name, src]) =>
    [name, Object.assign(document.createElement('iframe'), { src, title: words(`tour.screen.${name}`) })]));
}

/** Ask what has happened, and again after a while. */
async function refresh() {
  clearTimeout(timer);
  const turn = (asked += 1);
  try {
    /** @type {Tour} */
    const now = await (await getOpen('/tour')).json();
    if (turn !== asked) return;
    current = Object.keys(now.steps).findLast((name) => STEPS.includes(name)) ?? '';
    if (tour?.running && !now.running && stage === 'screens') loadScreens(now);
    [tour, trouble] = [now, ''];
    // The week has not begun, or a restart has interrupted it. A chapter that has failed waits for its button.
    if (!now.running && Object.values(now.chapters).includes(null) && !hasBegunWeek) {
      hasBegunWeek = true;
      await begin('week');
      return;
    }
  } catch (error) {
    if (turn !== asked) return;
    trouble = troubleOf(error);
  }
  draw();
  timer = setTimeout(refresh, tour?.running ? BUSY_MS : IDLE_MS);
}

/** @param {string} name a step, or `week` */
async function begin(name) {
  if (!tour || tour.running) return;
  clearTimeout(timer);
  asked += 1;
  tour = { ...tour, running: name, steps: { ...tour.steps, [name]: undefined } };
  if (STEPS.includes(name)) [current, stage] = [name, ON_SCREENS.includes(name) ? 'screens' : 'network'];
  draw();
  // After a failure, the next answer shows what another window has begun, or that the tour is away.
  await postOpen(`/tour/${name}`, '').catch(() => null);
  await refresh();
}

/** @param {import('./plan.js').Failure} failure */
const failureWords = ({ code, message }) => (code === 'testnet.no_spare' ? words('tour.noSpare') : words('tour.failed', { why: message }));

/** @param {Tour} now */
function notices({ running, chapters, hospitals, steps }) {
  const all = Object.entries(chapters);
  const failed = all.flatMap(([name, each]) => (each?.failure ? [{ name, why: each.failure.message }] : []));
  const stopped = hospitals.filter((each) => !each.is_running).map((each) => hospital(each.name));
  const done = all.filter(([, each]) => each).length;
  if (running === 'week') {
    return html`<div class="notice" id="week"><progress max=${all.length} value=${done} aria-label=${words('tour.week')}></progress>
      <p>${words('tour.week')} <span class="soft">${words(`tour.chapter.${all.find(([, each]) => !each)?.[0] ?? 'recall'}`)}</span></p></div>`;
  }
  return [
    stopped.length > 0 && (!running || running === 'restart') ? html`<div class="notice wrong" id="stopped">
      <p>${words('tour.stopped', { hospitals: listed(stopped), count: stopped.length })} ${steps.restart?.failure?.message}</p>
      <button aria-busy=${running === 'restart'} @click=${() => begin('restart')}>${words('tour.restart')}</button></div>` : omitted,
    failed.length || done < all.length ? html`<div class="notice wrong" id="week-failed"><div><p>${words('tour.weekFailed')}</p>
      ${failed.map(({ name, why }) => html`<p class="soft">${words(`tour.chapter.${name}`)}: ${why}</p>`)}</div>
      <button @click=${() => begin('week')}>${words('tour.retry')}</button></div>` : omitted,
  ];
}

/** @param {Tour} now */
function doors(now) {
  const places = { first: hospital(now.hospitals[0].name) };
  return html`<section aria-labelledby="doors-title"><h2 id="doors-title" class="heard">${words('tour.doors')}</h2>
    <ul class="doors">${Object.entries(doorsOf(now, language())).map(([role, address]) => html`<li>
      <a id="door-${role}" target="_blank" href=${now.running === 'week' ? omitted : address}>
        <strong>${words(`tour.door.${role}`)} <span aria-hidden="true">↗</span></strong>
        <span>${words(`tour.door.${role}.hint`, places)}</span></a></li>`)}</ul></section>`;
}

/** @param {import('./plan.js').TourEvent} event */
function eventLine({ kind, height, facts }) {
  const sentence = words(`tour.event.${kind}`, { ...facts, hospital: facts.hospital && hospital(String(facts.hospital)) });
  const block = height === null ? omitted
    : html`<a target="_blank" href="/staff.html#block/${height}">${words('tour.block', { height: number(height) })}</a>`;
  return html`<li data-event=${kind}>${sentence} ${block}</li>`;
}

/**
 * @param {Tour} now
 * @param {string} name
 */
function step(now, name) {
  const [state, outcome] = [stateOf(now, name), now.steps[name]];
  const isNext = nextStep(now) === name && !now.running;
  const isOpen = name === current;
  const places = { hospital: hospital(now.hospitals[now.hospitals.length - 1].name) };
  return html`<li id="step-${name}" data-state=${state} aria-current=${isOpen ? 'step' : omitted}>
    <h4 id="title-${name}">${words(`tour.step.${name}`, places)}</h4>
    <button class=${isNext ? 'main' : ''} aria-describedby="title-${name}" aria-busy=${state === 'running'}
      aria-disabled=${Boolean(now.running)} @click=${() => begin(name)}>${words(state === 'done' || state === 'failed' ? 'tour.again' : 'tour.go')}</button>
    <div aria-live="polite">${isOpen || state === 'failed' ? html`<ul class="events">${outcome?.events.map(eventLine)}
      ${outcome?.failure ? html`<li class="wrong">${failureWords(outcome.failure)}</li>` : omitted}</ul>` : omitted}</div></li>`;
}

/** @param {Tour} now */
const uses = (now) => html`<div class="tour-uses">${Object.entries(USES).map(([use, steps]) => html`
  <h3>${words(`tour.use.${use}`)}</h3><ol class="tour-steps">${steps.map((name) => step(now, name))}</ol>`)}</div>`;

/**
 * @param {Tour} now
 * @param {string} name
 * @param {HTMLIFrameElement} frame
 */
function screen(now, name, frame) {
  const isLoading = Boolean(now.running) || !frame.contentWindow || !shown.has(frame.contentWindow);
  return html`<figure class=${name === 'phone' ? 'phone' : 'desktop'} aria-busy=${isLoading}>
    <figcaption>${words(`tour.screen.${name}`)}</figcaption>
    <div>${frame}<p class="loading" ?hidden=${!isLoading}>${words('app.loading')}</p></div></figure>`;
}

/** @param {Tour} now */
function stagePart(now) {
  /** @param {string} name */
  const choose = (name) => () => {
    stage = name;
    if (name === 'screens') loadScreens(now);
    draw();
  };
  const tab = (/** @type {string} */ name) => html`<button id="show-${name}" aria-pressed=${stage === name}
    ?disabled=${name === 'screens' && now.running === 'week'} @click=${choose(name)}>${words(`tour.stage.${name}`)}</button>`;
  return html`<section class="stage" aria-label=${words('tour.stage')}><div class="tabs">${['network', 'screens'].map(tab)}</div>
    <div ?hidden=${stage !== 'network'}>${network}</div>
    <div class="screens" ?hidden=${stage !== 'screens'}>${Object.entries(screens).map(([name, frame]) => screen(now, name, frame))}</div></section>`;
}

/** @param {string} code */
async function speak(code) {
  await chooseLanguage(code);
  if (tour && stage === 'screens') loadScreens(tour);
  draw();
}

function draw() {
  const now = tour;
  document.documentElement.lang = language();
  document.title = `${words('tour.title')} – CareTrace`;
  const languages = Object.entries(LANGUAGES).filter(([code]) => code !== language());
  render(html`<header id="top"><span class="brand"><img src="/node/web/icon.svg" alt="" width="28" height="28">CareTrace</span>
    <h1>${words('tour.title')}</h1><p class="soft">${words('tour.lead')}</p>
    ${languages.map(([code, name]) => html`<button class="plain" lang=${code} @click=${() => speak(code)}>${name}</button>`)}</header>
    <main><div role="status">${trouble ? html`<p class="notice wrong" id="away">${trouble}</p>` : now && notices(now)}</div>
    ${now && html`${doors(now)}<div class="columns"><section aria-labelledby="steps-title"><h2 id="steps-title">${words('tour.steps')}</h2>
      ${uses(now)}</section>${stagePart(now)}</div>`}</main>`, document.body);
}

addEventListener('message', ({ source, data }) => {
  if (!source || data !== 'shown') return;
  shown.add(source);
  draw();
});
// A browser that has the session comes here at once, with the code still in the address.
history.replaceState(null, '', '/');
await loadWords();
await Promise.all([loadMoreWords(), loadWordsOf('network'), loadWordsOf('../../../testnet/tour/web/words')]);
await refresh();
showNetwork(network);
