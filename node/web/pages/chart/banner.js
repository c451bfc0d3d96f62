// The banner that stays above a patient's chart: who it is, and what must be known before anything is done.
import { mrnValue } from '../../js/mrn.js';
import { nowS, post } from '../../js/node.js';
import { listed, stated, words } from '../../words/words.js';
import { contactLinks } from '../contacts.js';
import { html, omitted, render } from '../template.js';
import { dateOf, markOf, notesOf, opener, openLine, sourceOf } from './lines.js';
import { absenceOf, gapsOf, narrativeLinks, olderOf, restOf } from './sections.js';

/** @typedef {import('./contents.js').Contents} Contents */
/** @typedef {import('./contents.js').Line} Line */

// With more text than this, the warnings would cover the chart. Then only the name stays on the screen.
const STAYING_LETTERS_MAX = 600;
// Each request is logged at the hospitals that do answer.
const AGAIN_MS = 15_000;

/**
 * Return an age in years, and that of a small child in months or days. Empty unless the whole birth date is known.
 * @param {string} born
 * @param {Date} today
 */
export function ageWords(born, today) {
  const [year, month, day] = born.split('-').map(Number);
  const days = (Date.UTC(today.getFullYear(), today.getMonth(), today.getDate()) - Date.UTC(year, month - 1, day)) / 86_400_000;
  if (!(days >= 0)) return '';
  const months = (today.getFullYear() - year) * 12 + today.getMonth() + 1 - month - (today.getDate() < day ? 1 : 0);
  const [unit, count] = months >= 24 ? ['a', Math.floor(months / 12)] : months >= 2 ? ['mo', months] : ['d', days];
  return words(`dose.span.${unit}`, { amount: count, count });
}

/**
 * Age, sex, MRN, whom to telephone, and whether the patient has died. They appear when they are known: a silent hospital must not delay the allergies.
 * @param {Record<string, any>} here
 * @param {string} patient
 */
export function details({ me, names }, patient) {
  const place = Object.assign(document.createElement('p'), { id: 'details' });
  /** @param {{ patients: Record<string, string | null>[], deaths?: { member: string, day: string | null }[], contacts?: import('../contacts.js').Contact[],
   *   merged?: { number: string, name: string | null }[], unanswered?: string[] }} answer */
  function show({ patients: [known = {}], deaths = [], contacts = [], merged = [], unanswered = [] }) {
    const { birth_date: born, sex, number, member } = known;
    const died = deaths.map(({ member: teller, day }) => html`<strong class="died">${
      words(day ? 'banner.died' : 'banner.hasDied', { day: day && stated(day), hospital: names.hospital(teller) })}</strong> `);
    render([died, [
      !deaths.length && ageWords(born ?? '', new Date(nowS() * 1000)), sex && words(`banner.sex.${sex}`),
      number && words('banner.number', { hospital: names.hospital(member), number: mrnValue(number) }),
      ...merged.map(({ name, number: mrn }) => words(name ? 'banner.mergedNamed' : 'banner.formerNumber', { name, number: mrnValue(mrn) })),
      unanswered.length && words('banner.unanswered', { hospitals: names.hospitals(unanswered) }),
    ].filter(Boolean).join(' · '), contacts.length ? html` <span id="contacts">· ${contactLinks(contacts)}</span>` : omitted], place);
    // After a failure, the banner keeps saying whose details it lacks.
    if (unanswered.length) setTimeout(() => place.isConnected && ask().then(show, () => null), AGAIN_MS);
  }
  const ask = () => post(me, '/v1/patient-names/show', { patients: [patient], details: true });
  ask().then(show, () => render(words('banner.noDetails'), place));
  return place;
}

/**
 * @param {Contents} contents
 * @param {Line} line
 */
const tagOf = (contents, line, notes = [...line.notes, ...sourceOf(contents, line)]) => html`<li class=${line.isQuiet ? 'tag entry quiet' : 'tag entry'} data-mark=${line.mark || omitted}>${markOf(line.mark)}<strong>${
  opener(line.value ? `${line.title}:` : line.title, () => openLine(contents, line))}</strong>${line.value && ` ${line.value}`}${notesOf(line, notes)}</li>`;

/**
 * @param {string} id
 * @param {unknown} gaps
 * @param {unknown[]} tags
 * @param {unknown} more
 */
const groupOf = (id, gaps, tags, more) => html`<section data-section=${id}><h2>${words(`chart.section.${id}`)}</h2>${gaps}${
  tags.length ? html`<ul>${tags}</ul>` : omitted}${more}</section>`;

/**
 * Name the hospitals that do not copy alerts or advance directives from their EHR.
 * Each chart of such a hospital has this note, so it is no warning.
 * @param {Contents} contents
 */
function uncopiedAlertsOf(contents) {
  const alerts = contents.hospitalsWithout('Flag');
  const directives = contents.hospitalsWithout('Consent', 'ServiceRequest');
  const notes = listed(alerts) === listed(directives) ? { 'banner.uncopiedBoth': alerts } : { 'banner.uncopiedAlerts': alerts, 'banner.uncopiedDirectives': directives };
  return Object.entries(notes).map(([key, hospitals]) => (hospitals.length ? html`<p class="note">${words(key, { hospitals: listed(hospitals) })}</p>` : omitted));
}

/**
 * Draw a stay that goes on, allergies, alerts and the blood group. Alerts include forbidden medicines, pregnancy, allergies among the problems, and "do not resuscitate".
 * The summary marks such lines of other sections as `isWarning`. `lacks` (contents.js) says what a section may miss.
 * @param {Contents} contents
 * @param {HTMLElement} place
 */
export function drawWarnings(contents, place) {
  const [allergies, flags] = [contents.section('allergies'), contents.section('alerts')];
  const others = ['medicines', 'problems', 'results'].flatMap((id) => contents.section(id).lines).filter(({ isWarning }) => isWarning);
  const alerts = [...flags.lines.map((line) => tagOf(contents, line)), ...others.map((line) => tagOf(contents, line, [...line.stressed, line.moment && dateOf(line), ...sourceOf(contents, line)].filter(Boolean)))];
  const bloodGroups = contents.section('results').lines.filter(({ isBloodGroup }) => isBloodGroup)
    .map((line) => tagOf(contents, line, [line.flag, ...line.stressed, dateOf(line), ...line.hospitals].filter(Boolean)));
  const ofAlerts = contents.lacks('alerts');
  const { stays } = contents.summary;
  render([
    stays.length ? html`<section id="stays"><ul>${stays.map((line) => tagOf(contents, line, line.notes))}</ul></section>` : omitted,
    groupOf('allergies', gapsOf(contents, allergies), allergies.lines.map((line) => tagOf(contents, line)), [narrativeLinks(contents, allergies), restOf(contents, allergies), olderOf(contents, contents.lacks('allergies'))]),
    groupOf('alerts', gapsOf(contents, flags), alerts, [alerts.length || ofAlerts.needsNotice || !ofAlerts.isShared ? olderOf(contents, ofAlerts) : absenceOf(contents, 'document'), uncopiedAlertsOf(contents), restOf(contents, flags)]),
    bloodGroups.length ? groupOf('bloodGroup', omitted, bloodGroups, omitted) : omitted,
  ], place);
  place.classList.toggle('long', (place.textContent ?? '').length > STAYING_LETTERS_MAX);
}
