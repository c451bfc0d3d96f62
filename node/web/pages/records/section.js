// One section of a patient's records: what it lacks, a row for each line, and folds for what is over.
import { words } from '../../words/words.js';
import { dateOf } from '../chart/lines.js';
import { plainSection, plainSectionTitle } from '../chart/plain.js';
import { earlierMedicines, gapsOf, olderOf, remarksOf as sectionRemarks } from '../chart/sections.js';
import { implantList } from '../my_implants.js';
import { buttonRow } from '../rows.js';
import { grouped, instant } from '../summary/entries.js';
import { html, omitted } from '../template.js';
import { icon } from '../view.js';
import { showRecords } from '../whole_record.js';
import {
  briefDay, capitalised, card, entry, foldItem, hiddenWord, joined, letterEntry, openingEntry, pageLink, remarksOf, resultTitle, withHiddenMark, withWarnings,
} from './lines.js';
import { resultAddress } from './result.js';

/** @typedef {import('../chart/contents.js').Contents} Contents */
/** @typedef {import('../chart/contents.js').Line} Line */
/** @typedef {import('../chart/contents.js').Section} Section */
/** @typedef {(line: Line) => unknown} DrawLine */

// The changes of a stay that leave a medicine current.
const TAGGED = ['new', 'changed', 'rewritten'];
const DATED = ['procedures', 'immunisations'];
// A longer value would leave no room for the name of its test.
const END_LETTERS_MAX = 18;

/**
 * A card for each group of lines.
 * @param {Line[]} lines
 * @param {DrawLine} draw
 * @param {string} [ofCurrent] The heading of the lines without a group.
 */
function groupCards(lines, draw, ofCurrent) {
  /** @type {Line[][]} */
  const groups = [...grouped(lines, (/** @type {Line} */ { group, heading }) => heading || group).values()];
  return groups.sort(([a], [b]) => Number(Boolean(a.group)) - Number(Boolean(b.group))).map((same) => {
    const [{ group, heading }] = same;
    return card(same.map(draw), { group: group || 'current', heading: group ? heading || words(`chart.group.${group}`) : ofCurrent });
  });
}

/**
 * The name stands out from the strength and the form. Nothing is left out.
 * @param {string} title
 */
function medicineTitle(title) {
  const strength = title.search(/\s\d/);
  return strength < 0 ? title : html`${title.slice(0, strength)}<span class="strength">${title.slice(strength)}</span>`;
}

/**
 * The doubtful medicines come first, as a question. Date and hospital are in the opened row.
 * @param {Contents} contents
 * @param {Section} section
 */
function medicineCards(contents, section) {
  /** @type {import('../summary/last_stay.js').Change[]} */
  const changes = contents.summary.lastStay(({ isOver }) => isOver)?.changes ?? [];
  /** @param {Line} line */
  const changeOf = (line) => !line.group && changes.find(({ kind, title, value }) => TAGGED.includes(kind) && title === line.title && value === line.value);
  /** @type {DrawLine} */
  function draw(line) {
    const change = changeOf(line);
    const tag = change ? html` <span class="tag">${words(`chart.change.${change.kind}`)}</span>` : omitted;
    const source = line.passage ? [dateOf(line), ...line.hospitals] : [];
    // A dose below the question would read as an instruction.
    const note = line.group !== 'unlisted' && html`${joined([line.value, ...remarksOf(line), ...source])}${tag}`;
    return openingEntry(contents, line, { title: medicineTitle(line.title), note });
  }
  // chart/plain.js puts a medicine into the group 'unlisted' if a newer list lacks it.
  const doubtful = section.lines.filter(({ group }) => group === 'unlisted');
  const earlier = earlierMedicines(contents, section);
  const others = section.lines.filter((line) => !doubtful.includes(line) && !earlier.includes(line))
    .sort((a, b) => a.rank - b.rank || Number(!changeOf(a)) - Number(!changeOf(b)));
  return {
    cards: html`
      ${doubtful.length ? html`
        <div class="card amber apart doubtful" data-group="unlisted">
          <h2>${icon('alert')}${words('plain.askToday')}</h2>
          <ul class="rows">${doubtful.map(draw)}</ul>
        </div>` : omitted}
      ${groupCards(others, draw, words('own.current'))}`,
    folds: earlier.length ? [foldItem(words('chart.earlierMedicines'), earlier.length, groupCards(earlier, draw))] : [],
  };
}

/**
 * @param {Contents} contents
 * @param {Line[]} all The results, among which a line has its address.
 * @param {Line} line
 */
function resultEntry(contents, all, line) {
  const title = resultTitle(line);
  const remarks = remarksOf(line).filter((remark) => remark !== line.trend);
  const isShort = line.value.length <= END_LETTERS_MAX;
  const note = joined([!isShort && !line.isProse && line.value, !line.mark && line.flag, title !== line.title && line.title, briefDay(line.when), ...remarks]);
  const row = withWarnings(line, { title, note, end: isShort && html`<b>${line.value}</b>` });
  return entry(line, pageLink(resultAddress(all, line), withHiddenMark(contents, line, row)));
}

/**
 * @param {Contents} contents
 * @param {Section} section
 * @param {import('./news.js').Newest} [newest]
 * @returns {{ cards: unknown, folds?: unknown[] }}
 */
function cardsOf(contents, section, newest) {
  const { id, lines } = section;
  if (id === 'medicines') return medicineCards(contents, section);
  if (id === 'notes') {
    /** @type {(line: Line) => string} A letter without a date counts from when it was added. */
    const whenOf = (line) => line.when || newest?.records.get(line.records[0])?.time || '';
    const sorted = [...lines].sort((a, b) => (instant(whenOf(b)) || 0) - (instant(whenOf(a)) || 0));
    /** @type {[string, Line[]][]} */
    const years = [...grouped(sorted, (/** @type {Line} */ { when }) => when.slice(0, 4))];
    return { cards: years.map(([year, same]) => card(same.map((line) => letterEntry(contents, line)), { heading: year || words('records.undated') })) };
  }
  const results = id === 'results' ? contents.section(id).lines : [];
  /** @type {DrawLine} */
  function draw(line) {
    if (id === 'results' && line.passage === undefined) return resultEntry(contents, results, line);
    const hasDate = DATED.includes(id) || id === 'questionnaires' || line.passage !== undefined;
    const source = line.isDenial ? [] : [hasDate && dateOf(line), ...line.hospitals];
    return openingEntry(contents, line, { title: line.title, note: joined([line.value, ...remarksOf(line), ...source]) });
  }
  return { cards: groupCards(lines, draw) };
}

/**
 * The senders' own texts, and the records that have no line.
 * @param {Contents} contents
 * @param {Section} section
 */
function foldsOf(contents, { narratives = [], leftOut }) {
  const texts = narratives.map((line) => openingEntry(contents, line, { title: line.title, note: joined([...line.hospitals, dateOf(line)]) }));
  const rest = leftOut.map(({ why, named }) => card(named.map(({ name, records }) => {
    const title = name || words('chart.records', { count: records.length });
    return html`<li>${buttonRow(() => showRecords(contents.file, title, records), { title })}</li>`;
  }), { heading: capitalised(why) }));
  return [
    texts.length > 0 && foldItem(words('own.ownLists'), texts.length, card(texts)),
    rest.length > 0 && foldItem(words('own.otherEntries'), leftOut.flatMap(({ named }) => named).length, rest),
  ].filter(Boolean);
}

/**
 * @param {Contents} contents
 * @param {import('./pages.js').View} view
 */
function scannedImplants({ file }, { implants, loadImplants }) {
  if (implants === null) return html`<p class="apart">${words('implants.failed')}</p>`;
  return implants ? implantList(file.here, implants, loadImplants) : html`<p class="note loading">${words('chart.loading')}</p>`;
}

/**
 * @param {Contents} contents
 * @param {import('./pages.js').View} view
 * @returns {import('./pages.js').Page}
 */
export function sectionPage(contents, view) {
  const id = view.address;
  const section = plainSection(contents, id);
  const { cards, folds = [] } = cardsOf(contents, section, view.newest);
  const hidesSome = section.lines.some((line) => hiddenWord(contents, line));
  return {
    title: plainSectionTitle(id),
    body: html`
      <section data-section=${id}>
        <div class="section-notes">${gapsOf(contents, section)}${sectionRemarks(contents, section)}${
          view.access === null ? html`<p class="note">${words('own.hiddenUnknown')}</p>` : omitted}</div>
        ${id === 'devices' ? scannedImplants(contents, view) : omitted}
        ${cards}
        ${card([...folds, ...foldsOf(contents, section)])}
        ${hidesSome ? html`<a class="hint-line" href="#allowed">${icon('info')}${words('own.toHidden')}</a>` : omitted}
        ${olderOf(contents, contents.lacks(id), id === 'alerts' ? 'chart.olderAlerts' : 'chart.older')}
      </section>`,
  };
}
