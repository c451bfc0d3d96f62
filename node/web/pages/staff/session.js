// The session of staff who log in at the hospital: their name on every page, the idle lock, and what they had typed.
import { base64, fromBase64, join, random, unhex, utf8 } from '../../js/bytes.js';
import { Trouble } from '../../js/errors.js';
import { getOpen } from '../../js/node.js';
import { hasWords, language, loadMoreWords, words } from '../../words/words.js';
import { rememberLaunch } from '../launch.js';
import { doing, h, say, troubleWords } from '../view.js';

const DRAFT = 'caretrace.draft';
const ADDRESS = 'caretrace.address';
const IV_BYTES = 12;
const TICK_MS = 5000;
const never = () => new Promise(() => {});
const byId = (id) => document.getElementById(id);
const tabs = new BroadcastChannel('caretrace.session');
let isLeaving = false;

/** The person who is logged in. If there is nobody, this shows why or goes to the hospital's login, and never returns. */
export async function loggedIn() {
  const [who] = await Promise.all([getOpen('/session').then((answer) => answer.json()), loadMoreWords()]);
  const told = new URLSearchParams(location.search);
  // The browser may bring back a page that was left, with all that it showed.
  addEventListener('pageshow', ({ persisted }) => persisted && location.reload());
  // A locked page stays locked, even if the gateway has not heard of it.
  if (['failed', 'locked', 'out'].some((name) => told.has(name))) return showClosed(told, who);
  stored(rememberLaunch);
  // The EHR's user may not be the one who is logged in here. The gateway decides that.
  const user = told.get('user');
  if (!who || user) {
    stored(() => location.hash && sessionStorage.setItem(ADDRESS, location.hash));
    location.replace(document.documentElement.dataset.login + (user ? `?${new URLSearchParams({ user })}` : ''));
    return never();
  }
  const draft = await takeDraft(who);
  // A link comes before the page that was locked, which may be another patient's.
  const address = location.hash || stored(() => sessionStorage.getItem(ADDRESS)) || draft?.address || '';
  stored(() => sessionStorage.removeItem(ADDRESS));
  history.replaceState(null, '', `/${address}`);
  watch(who);
  return personOf(who, draft?.address === address ? draft : null);
}

/** `groups` name their pages in `app.js`. `inOffice` is the same person on a page of an office. */
function personOf(who, draft) {
  const headers = { 'caretrace-person': who.person };
  const shared = {
    isByLogin: true, name: who.name, role: who.role, member: who.member, mayNotOpenEmergency: who.may_open_emergency === false,
    groups: [who.did && 'clinician', who.may_vouch && 'vouching', ...who.offices].filter(Boolean),
    onRefused: (error) => onRefused(who, error), showName: () => showName(who), resume: () => draft && resume(draft),
    // The outbox keeps calls by `did`. Nobody else at this PC may sign them again.
    inOffice: (office) =>
      ({ ...shared, kind: 'staff', did: `${office} ${who.person}`, headers: { ...headers, 'caretrace-office': office } }),
  };
  return who.did ? { ...shared, kind: 'practitioner', did: who.did, headers } : shared.inOffice(who.offices[0]);
}

function showName(who) {
  const signOut = doing(async () => {
    // The page must not say "signed out" while the session goes on.
    const answer = await tell(who, 'DELETE');
    if (!answer?.ok && answer?.status !== 401) throw new Trouble('session.not_ended', 'the gateway did not answer');
    tabs.postMessage({ person: null });
    const { next } = answer.ok ? await answer.json() : {};
    await leave(null, next ?? '/?out');
  });
  byId('logged-in')?.remove();
  byId('top').append(h('span', { id: 'logged-in', class: 'row' }, h('strong', {}, who.name),
    h('button', { id: 'sign-out', onclick: signOut }, words('me.signOut'))));
}

const tell = (who, method, query = '') =>
  fetch(`/session${query}`, { method, headers: { 'caretrace-person': who.person }, keepalive: true }).catch(() => null);

async function onRefused(who, { code }) {
  if (code === 'session.ended') await leave(who, '/?locked');
  // If the provider does not state the time of a login, a new one would not help.
  if (code === 'token.old_login' && who.logged_in_s !== null) await leave(who, document.documentElement.dataset.login);
}

/** Lock the page when nobody has used it or another tab for a while. Until then, keep the session alive. */
function watch(who) {
  let usedAt = Date.now();
  let isReported = false;
  const isIdle = () => Date.now() - usedAt > who.idle_s * 1000;
  async function tick() {
    if (isLeaving) return;
    if (isIdle()) {
      await leave(who, '/?locked', tell(who, 'DELETE', '?locked'));
    } else if (!isReported) {
      isReported = true;
      tabs.postMessage({ person: who.person, usedAt });
      if ((await tell(who, 'POST'))?.status === 401) await leave(who, '/?locked');
    }
  }
  // Timers stop while a PC sleeps. The first touch after that must lock the page, not keep it open.
  const used = () => {
    if (isIdle()) tick();
    else [usedAt, isReported] = [Date.now(), false];
  };
  for (const name of ['pointerdown', 'pointermove', 'keydown', 'input', 'wheel']) {
    addEventListener(name, used, { capture: true, passive: true });
  }
  addEventListener('visibilitychange', tick);
  tabs.onmessage = ({ data }) => {
    if (data.person === who.person) usedAt = Math.max(usedAt, data.usedAt);
    else leave(data.person && who, data.person ? '/?locked' : '/?out');
  };
  setInterval(tick, TICK_MS);
  tick();
}

/** Clear the page at once, keep what `who` had typed, and load another page, which also clears the memory. */
async function leave(who, address, first = null) {
  if (isLeaving) return never();
  isLeaving = true;
  const draft = { address: location.hash, typed: fields().filter(isChanged).map((field) => [keyOf(field), field.value, field.checked]) };
  document.body.hidden = true;
  byId('main').replaceChildren();
  await Promise.allSettled([who && keepDraft(who, draft), first]);
  history.replaceState(null, '', '/');
  // From the hospital's login, "back" leads to this page again.
  location[address.startsWith('/') ? 'replace' : 'assign'](address);
  return never();
}

function showClosed(told, who) {
  const code = told.get('failed')?.replace(/[^\w.]/g, '').slice(0, 64);
  const [title, text] = code ? ['login.failed', null] : told.has('out') ? ['login.out', 'login.outHint'] : ['login.locked', 'login.lockedHint'];
  const why = () => (hasWords(`trouble.${code}`) ? troubleWords({ code }) : words('login.failedHint'));
  document.documentElement.lang = language();
  document.title = `${words(title)} – CareTrace`;
  byId('skip').textContent = words('app.skip');
  byId('main').replaceChildren(h('section', { class: 'card stack', id: 'closed' }, h('h1', {}, words(title)),
    h('p', {}, text ? words(text) : why()),
    h('p', { class: 'row' }, h('a', { class: 'button main', id: 'log-in', href: document.documentElement.dataset.login }, words('login.logIn')),
      who && Boolean(code) && h('a', { class: 'button', href: '/' }, words('app.back')))));
  byId('log-in').focus();
  return never();
}

const fields = () => [...byId('main').querySelectorAll('input[name]:not([type=file], [type=password]), textarea[name], select[name]')];
const isChoice = ({ type }) => type === 'radio' || type === 'checkbox';
const isChanged = (field) => (isChoice(field) ? field.checked !== field.defaultChecked : field.value !== field.defaultValue);
const keyOf = (field) => [field.form?.getAttribute('id'), field.name, isChoice(field) && field.value].join(' ');

/** Put back what was typed. A form with `data-resume` only looks something up, so it is also sent again. */
function resume({ typed }) {
  const kept = new Map(typed.map(([key, ...said]) => [key, said]));
  const restored = fields().filter((field) => kept.has(keyOf(field)));
  for (const field of restored) {
    const [value, checked] = kept.get(keyOf(field));
    Object.assign(field, isChoice(field) ? { checked } : { value });
  }
  say(words(restored.length ? 'login.resumed' : 'login.again'));
  restored.find(({ form }) => form?.hasAttribute('data-resume'))?.form.requestSubmit();
}

/** Use the tab's storage. Some private windows have none: then nothing is kept. */
function stored(use) {
  try {
    return use();
  } catch {
    return null;
  }
}

// The next person at this PC must not read a draft. The node gives its key to its author only.
const keyFor = (who) => crypto.subtle.importKey('raw', unhex(who.draft_key), 'AES-GCM', false, ['encrypt', 'decrypt']);
const placeFor = (who) => `${DRAFT}.${who.person}`;

async function keepDraft(who, draft) {
  const iv = random(IV_BYTES);
  const sealed = await crypto.subtle.encrypt({ name: 'AES-GCM', iv }, await keyFor(who), utf8(JSON.stringify(draft)));
  sessionStorage.setItem(placeFor(who), base64(join(iv, new Uint8Array(sealed))));
}

async function takeDraft(who) {
  const kept = stored(() => sessionStorage.getItem(placeFor(who)));
  if (!kept) return null;
  sessionStorage.removeItem(placeFor(who));
  const sealed = fromBase64(kept);
  return crypto.subtle.decrypt({ name: 'AES-GCM', iv: sealed.slice(0, IV_BYTES) }, await keyFor(who), sealed.slice(IV_BYTES))
    // The node has new keys since.
    .then((opened) => JSON.parse(new TextDecoder().decode(opened)), () => null);
}
