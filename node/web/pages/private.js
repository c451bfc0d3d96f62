// Hide a topic: a switch for each, or for the one that the address names. A switch that is on is an exclusion of everybody.
import { ownCharts } from '../js/account.js';
import { parseDid } from '../js/bytes.js';
import { keeperOf, labelsByTag, placeholder, withTags } from '../js/labels.js';
import { provision } from '../js/ledger.js';
import { get, getAll } from '../js/node.js';
import { words } from '../words/words.js';
import { gapWarning } from './gaps.js';
import { counted, isStanding } from './names.js';
import { whose } from './provisions.js';
import { recordTitles } from './record_titles.js';
import { endExclusions, excludeWithDelegates } from './sharing/companions.js';
import { backToSharing } from './sharing/consequence.js';
import { html, omitted, stateful } from './template.js';
import { isUntold, recordsOf, stateOf, TOPICS } from './topics.js';
import { doing, focusQuestion, question, say, troubleWords } from './view.js';

/**
 * @typedef {import('./topics.js').Topic} Topic
 * @typedef {{ record: string, custodian: string, category: string, categories?: string[], topics: string[] }} SensitiveRecord
 * @typedef {{ records: SensitiveRecord[], unchecked?: SensitiveRecord[], not_covered: string[], incomplete?: import('./gaps.js').Gap[] }} Preview
 * @typedef {{ consents: any[], preview: Preview | null, asking: string, version: number }} State `asking` is the id of the button that waits for a confirmation.
 * @typedef {{ here: any, records: SensitiveRecord[] | null, state: State, update: (changes: Partial<State>) => void }} Page
 */

// A protocol version. On an older network, the page names one more limit.
const OWN_KEYS_SINCE = 3;
const GENETICS_IN_EMERGENCIES_SINCE = 9;

/** @type {(state: State, topic: Topic) => boolean} */
const mayOpenInEmergencies = ({ version }, { categories }) => !categories.length || version >= GENETICS_IN_EMERGENCIES_SINCE;

/** @param {any} here */
export async function show(here) {
  const { me, names, patient } = here;
  const [{ member: keeper }, { protocol }] = await Promise.all([keeperOf(here), get(me, '/v1/status')]);
  const isOwnHospital = keeper === here.hospitals.member;
  const [consents, elsewhere, preview] = await Promise.all([consentsOf(here), hospitalsOfOtherCharts(here),
    isOwnHospital && here.offers('records') ? previewOf(here) : null]);
  const unnamed = consents.filter((each) => each.provision.tags.length > 0 && !each.provision.labels.length);
  const hospital = names.hospital(keeper);
  const limits = (/** @type {string[]} */ keys) => html`<ul class="dots tight">${keys.map((key) => html`<li>${words(`private.limit.${key}`, { hospital })}</li>`)}</ul>`;
  return html`${backToSharing()}<h1>${words('page.private')}</h1>
    <p class="lead">${words('private.lead')}</p>
    <div class="stack">
      ${patient === me.did ? omitted : html`<p>${whose(here, patient)}</p>`}
      ${preview?.not_covered.length ? alarm(words('private.notCovered', { hospitals: names.hospitals(preview.not_covered) })) : omitted}
      ${unnamed.length ? alarm(words('private.unnamed')) : omitted}
      ${otherChartsWarning(here, elsewhere, preview)}
      ${topicList(here, { consents, preview, asking: '', version: protocol.version })}
      ${isOwnHospital ? omitted : html`<p class="soft" id="no-preview">${words('private.previewElsewhere', { hospital })}</p>`}
    </div>
    <section class="card tight part" id="limits">
      <h2>${words('private.limits')}</h2>
      ${limits(['guessed', 'documents', 'recalls', 'ownSystem', 'helpers', ...protocol.version < OWN_KEYS_SINCE ? ['oldVersion'] : []])}
      <details><summary>${words('private.moreLimits')}</summary>${limits(['others', 'visible', 'earlier'])}</details>
    </section>`;
}

/** @param {any} here */
async function hospitalsOfOtherCharts(here) {
  // She must be able to hide a topic also while this fails. The warning then names no hospital.
  const { charts, activated } = await ownCharts(here).catch(() => ({ charts: [], activated: [] }));
  const others = [...activated, ...charts.filter(({ status }) => status === 'unclaimed')];
  return [...new Set(others.map(({ member }) => member))];
}

/** @type {(gap: import('./gaps.js').Gap) => boolean} */
const isOtherChart = ({ cause }) => cause === 'linked';

/**
 * Everybody is told the rule, because a switch also closes the charts that hospitals make later.
 * @param {any} here
 * @param {string[]} members
 * @param {Preview | null} preview
 */
function otherChartsWarning({ names }, members, preview) {
  const rule = words(members.length ? 'private.otherChartsAt' : 'private.otherCharts', { hospitals: names.hospitals(members) });
  const unlisted = members.length || preview?.incomplete?.some(isOtherChart) ? words('private.notListed') : '';
  return html`<p id="other-charts" class=${members.length ? 'card alarm' : ''}>${rule} ${unlisted}</p>`;
}

/** @type {(here: any) => Promise<Preview>} */
const previewOf = ({ me, patient }) => get(me, '/v1/sensitive-records', { patient });

/** @type {(here: any, update: Page['update']) => Promise<void>} */
const previewAgain = (here, update) => previewOf(here).then((current) => update({ preview: current }), (error) => say(troubleWords(error), true));

/**
 * The switches, with the records that each would shut. Records that a hospital is still copying are added.
 * @param {any} here
 * @param {State} first
 */
function topicList(here, first) {
  /** @type {Node[] | undefined} */
  let warning;
  const opened = TOPICS.filter(({ name }) => name === here.argument);
  const topics = opened.length ? opened : TOPICS;
  return stateful(first, (state, update) => {
    const { preview } = state;
    const again = () => previewAgain(here, update);
    const gaps = preview?.incomplete?.filter((gap) => !isOtherChart(gap));
    warning ??= gaps?.length ? gapWarning(here, here.patient, { kinds: [], incomplete: gaps }, again) : [];
    const records = preview?.records.length ? preview.records : null;
    const note = records ? 'private.noDiagnosis' : preview && !preview.incomplete && 'private.nothingFound';
    return html`<div class="stack">${warning}
      <ul class="card topics">${topics.map((topic) => row({ here, records, state, update }, topic))}</ul>
      ${uncheckedRecords(here, preview?.unchecked)}
      ${note ? html`<p class="soft">${words(note)}</p>` : omitted}</div>`;
  });
}

/**
 * @param {any} here
 * @param {SensitiveRecord[]} [records]
 */
const uncheckedRecords = (here, records) => (records
  ? html`<div class="card tight" id="unchecked"><p>${words('private.unchecked')}</p>${preview(here, records)}</div>` : omitted);

/** @param {string} text */
const alarm = (text) => html`<p class="card alarm">${text}</p>`;

/**
 * The patient's exclusions that have not ended, with the names of their labels.
 * @param {any} here
 * @returns {Promise<any[]>}
 */
async function consentsOf(here) {
  const all = await getAll(here.me, '/v1/consents', { patient: here.patient }, 'consents', 'before');
  const exclusions = all.filter((each) => each.kind === 'exclusion' && isStanding(each));
  const names = exclusions.some((each) => each.provision.tags.length) ? await labelsByTag(here) : new Map();
  for (const { provision: root } of exclusions) root.labels = root.tags.flatMap((/** @type {string} */ tag) => names.get(tag) ?? []);
  return exclusions;
}

/**
 * Sign the exclusion of a topic, and return what the patient must know about it.
 * @param {any} here
 * @param {Topic} topic
 * @param {boolean} emergency
 * @param {string[]} people those from whom it is hidden; none means everybody
 */
export async function exclude(here, { labels, categories }, emergency, people = []) {
  const { names } = here;
  // Without actions it covers all. Otherwise other hospitals could still keep copies.
  const draft = provision({ effect: 'deny', actions: [], practitioners: people.map(parseDid), categories, tags: labels.map(placeholder) });
  const { provision: written, notCovered, allShut } = labels.length ? await withTags(here, draft) : { provision: draft, notCovered: [], allShut: [] };
  await excludeWithDelegates(here, written, emergency);
  return [notCovered.length > 0 && words('private.notCovered', { hospitals: names.hospitals(notCovered) }),
    allShut.length > 0 && words('private.allShut', { hospitals: names.hospitals(allShut) })].filter(Boolean);
}

/**
 * What a button does that sets a topic. `on` keeps a choice about emergencies that exists; the other two make one,
 * and also replace an exclusion whose topic is untold.
 * @param {Page} page
 * @param {Topic} topic
 * @param {'on' | 'off' | 'always' | 'exceptInEmergencies'} wish
 */
const setting = ({ here, state, update }, topic, wish) => doing(async (/** @type {HTMLElement} */ button) => {
  const place = button.closest('li');
  say(words('app.signing'));
  // Another device may have changed it since this page was drawn.
  const { own } = stateOf(topic, await consentsOf(here));
  const kept = own.filter((each) => wish === 'on' || (!isUntold(each) && wish === (each.emergency ? 'always' : 'exceptInEmergencies')));
  // The new exclusion comes first, so that the topic is never open in between.
  const notes = wish === 'off' || kept.length ? [] : await exclude(here, topic, wish === 'always');
  await endExclusions(here, own.filter((each) => !kept.includes(each)));
  const consents = await consentsOf(here);
  update({ consents, asking: '' });
  const { isOn, isInEmergencies } = stateOf(topic, consents);
  const toggle = /** @type {HTMLElement} */ (place?.querySelector('.switch'));
  if (!button.isConnected) toggle.focus();
  const result = !isOn ? 'private.off' : isInEmergencies && mayOpenInEmergencies(state, topic) ? 'private.onAlways' : 'private.on';
  say([words(result), ...notes].join(' '), notes.length > 0, toggle);
  // The first topic also hides the unchecked records, and they return with the last.
  if (state.preview) previewAgain(here, update);
});

/**
 * What a button does that asks before it acts.
 * @param {Page} page
 * @param {string} id
 */
const askingFirst = ({ update }, id) => () => {
  say('');
  update({ asking: id });
  focusQuestion(id);
};

/**
 * @param {Page} page
 * @param {string} id
 * @param {string} text
 * @param {string} yes
 * @param {unknown} act
 */
function confirmation({ state, update }, id, text, yes, act) {
  function cancel() {
    update({ asking: '' });
    document.getElementById(id)?.focus();
  }
  return state.asking !== id ? omitted : question(id, text, yes, act, cancel);
}

/**
 * @param {Page} page
 * @param {Topic} topic
 */
function row(page, topic) {
  const { own, isOn, isFixed, isPartly, isInEmergencies } = stateOf(topic, page.state.consents);
  const [id, emergencyId] = [`topic-${topic.name}`, `emergency-${topic.name}`];
  const flip = isFixed ? null : isOn ? askingFirst(page, id) : setting(page, topic, 'on');
  const records = page.records && recordsOf(topic, page.records);
  const hasChoice = isOn && !isFixed && mayOpenInEmergencies(page.state, topic);
  const hint = mayOpenInEmergencies(page.state, topic) ? `topicHint.${topic.name}` : 'private.noEmergency';
  return html`<li data-topic=${topic.name}>
    <button class="switch" id=${id} role="switch" aria-checked=${String(isOn)} aria-disabled=${String(isFixed)} @click=${flip}>
      <span><strong>${words(`topic.${topic.name}`)}</strong><small>${words(hint)}</small></span>
    </button>
    ${confirmation(page, id, words('private.offQuestion'), words('private.offSure'), setting(page, topic, 'off'))}
    ${isFixed || isPartly ? html`<p class="soft">${words(isFixed ? 'private.fixed' : 'private.partly')} <a href="#allowed">${words('private.back')}</a></p>` : omitted}
    ${hasChoice && own.some(isUntold) ? html`<p class="soft">${words('private.untold')}</p>
      <button id="tell-${topic.name}" @click=${setting(page, topic, isInEmergencies ? 'always' : 'exceptInEmergencies')}>${words('private.tell')}</button>` : omitted}
    ${hasChoice ? html`<button class="switch minor" id=${emergencyId} role="switch" aria-checked=${String(isInEmergencies)}
        @click=${isInEmergencies ? setting(page, topic, 'exceptInEmergencies') : askingFirst(page, emergencyId)}>
        <span>${words('private.emergency')}<small>${words(isInEmergencies ? 'private.emergencyShut' : 'private.emergencyOpen')}</small></span>
      </button>
      ${confirmation(page, emergencyId, words('private.emergencyQuestion'), words('private.emergencySure'), setting(page, topic, 'always'))}` : omitted}
    ${records?.length ? preview(page.here, records) : records && !page.state.preview?.incomplete ? html`<p class="soft count">${words('private.noRecords')}</p>` : omitted}
  </li>`;
}

/**
 * The records of a topic. Their titles are sealed, so they are read only when somebody unfolds them.
 * @param {any} here
 * @param {SensitiveRecord[]} records
 */
function preview(here, records) {
  /** @param {Event} toggled */
  function unfold({ currentTarget }) {
    const place = /** @type {HTMLElement} */ (currentTarget).querySelector('.titles');
    if (place && !place.childElementCount) place.append(recordTitles(here, records));
  }
  return html`<details @toggle=${unfold}><summary>${counted(records)}</summary><div class="titles"></div></details>`;
}
