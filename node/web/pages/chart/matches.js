// The opened records that have some words, and what the search could not look into.
import { words } from '../../words/words.js';
import { instant, unique } from '../summary/entries.js';
import { momentWords } from '../summary/timing.js';
import { html, omitted } from '../template.js';
import { doing } from '../view.js';
import { recordOpener } from './lines.js';
import { olderOf } from './sections.js';

/** @typedef {import('./contents.js').Contents} Contents */

const SHOWN_MAX = 100;

/**
 * @param {Contents} contents
 * @param {ReturnType<Contents['search']['find']>[number]} match
 */
function matchOf(contents, { row, passage }) {
  const { value, flag, status, isFinal, notes, moment, hospital, record } = row;
  const title = row.title || words('chart.note');
  const amount = value ? `${value.text} ${value.unit}`.trim() : '';
  const facts = unique([flag, !isFinal && status, ...notes, momentWords(moment), hospital]);
  const [before, word, after] = passage();
  return html`<li><div><strong>${recordOpener(contents, title, [record])}</strong>${amount && `: ${amount}`}<span class="note"> · ${facts.join(' · ')}</span>${
    [row.title, amount, ...facts].some((each) => each.includes(before + word + after)) ? omitted : html`<p>${before}<mark>${word}</mark>${after}</p>`}</div></li>`;
}

/**
 * @param {Contents} contents
 * @param {string} query
 */
export function matches(contents, query) {
  const { find, unread } = contents.search;
  const found = find(query).sort((a, b) => Number(b.isInTitle) - Number(a.isInTitle) || instant(b.row.moment) - instant(a.row.moment));
  const categories = contents.file.kinds.map(({ category }) => category);
  // Three things were not searched: unopened `paperwork` (bills and questionnaires), other unopened records (`older`),
  // and `unread` files, which have no text.
  const paperwork = contents.paperwork(...categories);
  const older = contents.unopened(...categories) - paperwork;
  const limits = [
    found.length > SHOWN_MAX && words('matches.some', { count: SHOWN_MAX }),
    older && words('matches.unopened', { count: older }),
    paperwork && words('matches.paperwork', { count: paperwork }),
    unread && words('matches.unread', { count: unread }),
  ].filter(Boolean);
  const openAll = doing(() => contents.openOlder(categories, { withPaperwork: true }));
  const searchAll = paperwork && contents.phase === 'loaded'
    ? html`<p class="no-print"><button class="plain older" id="search-all" @click=${openAll}>${words('matches.all')}</button></p>` : omitted;
  return html`<section class="panel" id="matches"><div role="status"><h2>${words(found.length ? 'matches.found' : 'matches.none', { count: found.length })}</h2>
    <p class="note">${limits.join(' ')}</p></div>${olderOf(contents, { older, categories }, 'matches.older')}${searchAll}<ul class="entries">${found.slice(0, SHOWN_MAX).map((each) => matchOf(contents, each))}</ul></section>`;
}
