// The first page of Records: what is new, and a row for each section.
//
// A warning is never behind a tap. A section with an allergy, an alert, a recall, a critical result or a doubtful medicine
// says so in its row, and comes first. An empty section has no row, except the allergies and the medicines.
import { listed, words } from '../../words/words.js';
import { formatRecall } from '../chart/annotations.js';
import { PLAIN_ORDER, plainSection, plainSectionTitle } from '../chart/plain.js';
import { hasContent } from '../chart/sections.js';
import { implantName } from '../my_implants.js';
import { iconBadge, rowFace } from '../rows.js';
import { unique } from '../summary/entries.js';
import { html, omitted } from '../template.js';
import { doing, icon, nothing } from '../view.js';
import { actsForAnother } from './for_another.js';
import { card, ICONS, joined, pageLink, resultTitle } from './lines.js';
import { newsCard } from './news.js';

/** @typedef {import('../chart/contents.js').Contents} Contents */
/** @typedef {import('../chart/contents.js').Section} Section */
/** @typedef {import('./pages.js').View} View */

const ALWAYS_SHOWN = ['allergies', 'medicines'];
const TONES = ['red', 'amber', ''];
// All other groups are over, doubtful or only planned.
const CURRENT_GROUPS = ['', 'usual'];

/**
 * What can harm her.
 * @param {Contents} contents
 * @param {View} view
 * @param {Section} section
 * @returns {string[]}
 */
function dangersOf({ file, recalls }, { implants: told }, { id, lines }) {
  const isAllergyOrAlert = ['allergies', 'alerts'].includes(id);
  const dangers = lines
    .filter(({ mark, isWarning, isQuiet, isDenial, passage }) => mark === 'danger' || isWarning || (isAllergyOrAlert && !isQuiet && !isDenial && !passage))
    .map((line) => (id === 'medicines' ? `${line.title}: ${words('chart.forbidden')}` : resultTitle(line)));
  const implants = (told?.implants ?? []).filter(({ recalled }) => recalled);
  if (id === 'devices') {
    dangers.push(...implants.map((implant) => words(implant.possibly ? 'own.mayBeRecalled' : 'own.recalled', {
      product: implantName(implant), hospital: file.here.names.hospital(implant.hospital),
    })));
  }
  // A message does not say whether its recall is of a medicine.
  const isOfImplant = (/** @type {{ product: string, lot: string }} */ { product, lot }) =>
    implants.some((implant) => implant.lot === lot && implant.product && product.includes(implant.product.name));
  if (id === 'medicines') dangers.push(...recalls.recalls.filter((recall) => !isOfImplant(recall)).map((recall) => formatRecall({ ...recall, reasons: [] })));
  return unique(dangers);
}

/**
 * What is doubtful or missing.
 * @param {Contents} contents
 * @param {View} view
 * @param {Section} section
 * @returns {string[]}
 */
function doubtsOf(contents, { implants }, { id, lines }) {
  const { needsNotice, unread } = contents.lacks(id);
  // 'unlisted' are the medicines that a newer list lacks (chart/plain.js).
  const toAsk = lines.filter(({ group }) => group === 'unlisted').length;
  const toCheck = lines.filter(({ mark, group }) => mark === 'check' && group !== 'unlisted').length;
  const { unanswered } = contents.recalls;
  return unique([
    needsNotice && words('own.incomplete'),
    unread && words('own.unread', { count: unread }),
    toAsk && words('own.toAsk', { count: toAsk }),
    toCheck && words('own.toCheck', { count: toCheck }),
    id === 'allergies' && lines.some(({ passage, isQuiet }) => passage && !isQuiet) && words('own.inText'),
    id === 'medicines' && contents.phase === 'loaded' && contents.summary.missingList && words('own.noList'),
    id === 'medicines' && unanswered.length && words('chart.noRecalls', { hospitals: contents.file.here.names.hospitals(unanswered) }),
    id === 'devices' && implants === null && words('implants.failed'),
    id === 'devices' && implants?.withheld && !actsForAnother(contents.file.here) && words('implants.withheld'),
  ]);
}

/**
 * Why a section has nothing current. That is never a plain "none".
 * @param {Contents} contents
 * @param {Section} section
 */
function absenceOf(contents, { id, lines }) {
  const { isShared, categories, older, reasons } = contents.lacks(id);
  if (!isShared) return contents.notSharedWords(categories[0]);
  if (older && contents.phase !== 'loaded') return words(contents.phase === 'loading' ? 'chart.loading' : 'banner.notOpened');
  if (!ALWAYS_SHOWN.includes(id)) return '';
  return lines.find(({ isDenial }) => isDenial)?.title ?? words(older || reasons.length ? 'banner.none' : 'chart.unknown');
}

/**
 * @param {Contents} contents
 * @param {View} view
 * @param {string} id
 */
function sectionRows(contents, view, id) {
  const section = plainSection(contents, id);
  const implants = id === 'devices' ? view.implants : undefined;
  const [dangers, doubts] = [joined(dangersOf(contents, view, section)), joined(doubtsOf(contents, view, section))];
  const isUnlisted = implants?.may_record === false;
  const count = section.lines.filter(({ group, isDenial, passage }) => CURRENT_GROUPS.includes(group) && !isDenial && !passage).length
    + (implants?.implants.length ?? 0);
  if (!dangers && !doubts && !count && !isUnlisted && !hasContent(contents, { ...section, isUnknown: ALWAYS_SHOWN.includes(id) })) return [];
  const { older, delayed } = contents.lacks(id);
  const tone = (dangers && 'red') || (doubts && 'amber') || '';
  const note = joined([
    delayed && id !== 'alerts' && words('records.waits', { count: delayed }),
    isUnlisted && words('own.notListed'),
    id === 'medicines' && contents.recalls.withheld && words('chart.recallsWithheld'),
    !count && !tone && absenceOf(contents, section),
  ]);
  const item = html`<li>${pageLink(id, {
    badge: iconBadge(ICONS[id], tone),
    title: plainSectionTitle(id),
    tone,
    deed: dangers && doubts ? html`${dangers}<span class="doubts">${doubts}</span>` : dangers || doubts,
    note,
    end: count > 0 && `${count}${older ? '+' : ''}`,
  }, id)}</li>`;
  return [{ tone, item }];
}

/**
 * Says that there are no records, but only if none is missing.
 * @param {Contents} contents
 */
export const noRecords = ({ file: { overview, kinds } }) => !kinds.length && !overview.incomplete && nothing(words('records.none'));

/** @param {Contents} contents */
function otherRows({ file: { here, overview, kinds } }) {
  const wrong = doing(async () => {
    const { askAnything, prepare } = await import('../request_forms.js');
    await prepare();
    askAnything(here, 'correction');
  });
  return [
    kinds.length > 0 && pageLink('timeline', { title: words('chart.view.timeline') }),
    kinds.length > 0 && html`<a id="all-records" href="#records">${rowFace({ title: words('chart.view.records') })}</a>`,
    overview.has_copies && html`<a href="#copies">${rowFace({ title: words('page.copies') })}</a>`,
    html`<button class="row-button" id="wrong-or-missing" aria-haspopup="dialog" @click=${wrong}>${rowFace({ title: words('records.wrong') })}</button>`,
  ].filter(Boolean).map((row) => html`<li>${row}</li>`);
}

/**
 * @param {Contents} contents
 * @param {View} view
 * @returns {import('./pages.js').Page}
 */
export function overviewPage(contents, view) {
  const { here: { me, names }, patient, kinds } = contents.file;
  const sections = PLAIN_ORDER.flatMap((id) => sectionRows(contents, view, id)).sort((a, b) => TONES.indexOf(a.tone) - TONES.indexOf(b.tone));
  const heading = patient === me.did ? words('own.yours') : words('own.theirs', { who: names.patientName(patient) ?? names.represented(patient) });
  const { hospitals } = contents;
  return {
    title: words('page.records'),
    actions: html`
      <a class="link no-print" id="download" href="#take">${words('records.download')}</a>
      ${kinds.length ? html`<a class="button" id="find" href="#records/find">${icon('search')}${words('own.find')}</a>` : omitted}`,
    body: html`
      ${noRecords(contents) || newsCard(contents, view.newest)}
      ${card(sections.map(({ item }) => item), { heading, group: 'sections' })}
      ${hospitals.length ? html`<a class="hint-line" id="sources" href="#records/sources">${icon('info')}${words('own.from', { hospitals: listed(hospitals) })}</a>` : omitted}
      ${card(otherRows(contents))}`,
  };
}
