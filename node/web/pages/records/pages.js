// The pages of Records, by what follows "#records/" in the address.
import { words } from '../../words/words.js';
import { sourcesOf } from '../chart/chart.js';
import { matches } from '../chart/matches.js';
import { PLAIN_ORDER } from '../chart/plain.js';
import { timeline } from '../chart/timeline.js';
import { html, omitted } from '../template.js';
import { noRecords, overviewPage } from './overview.js';
import { RESULT, resultPage } from './result.js';
import { sectionPage } from './section.js';

/** @typedef {import('../chart/contents.js').Contents} Contents */
/**
 * @typedef {object} View What these pages know beside the chart. What is still being fetched is undefined.
 * @property {string} address
 * @property {string} query
 * @property {number} years How far back the timeline goes.
 * @property {import('../chart/contents.js').RecordFile} [file]
 * @property {import('../my_implants.js').Implants | null} [implants] null if the hospital has not answered
 * @property {import('../sharing/access_list.js').AccessList | null} [access] only if she hides something; null if that could not be asked
 * @property {import('./news.js').Newest} [newest]
 * @property {(changes: Partial<View>) => void} update
 * @property {() => Promise<void>} loadImplants
 */
/**
 * @typedef {object} Page
 * @property {string} title
 * @property {unknown} body
 * @property {unknown} [about] a line below the title
 * @property {unknown} [actions] beside the title. Only the overview has them, and it has no way back
 * @property {[string, string]} [back] the address and the name of the page above, unless that is the overview
 */

/**
 * @param {Contents} contents
 * @param {View} view
 * @param {import('../chart/chart.js').Parts} parts
 * @returns {Page}
 */
export function pageOf(contents, view, { lists }) {
  const { address, years, update } = view;
  // `PLAIN_ORDER` has the ids of the sections, such as 'allergies'. The overview's address is 'summary', which is left
  // to `default`. The empty address is the list of all records.
  if (PLAIN_ORDER.includes(address)) return sectionPage(contents, view);
  if (address.startsWith(RESULT)) return resultPage(contents, address);
  switch (address) {
    case '': return { title: words('chart.view.records'), body: noRecords(contents) || html`<div class="kinds">${lists}</div>` };
    case 'timeline': return { title: words('chart.view.timeline'), body: timeline(contents, years, (chosen) => update({ years: chosen })) };
    case 'sources': return { title: words('chart.sources'), body: sourcesOf(contents) };
    case 'find': return { title: words('own.find'), body: search(contents, view) };
    default: return overviewPage(contents, view);
  }
}

/**
 * @param {Contents} contents
 * @param {View} view
 */
const search = (contents, { query, update }) => html`
  <input type="search" id="search-records" class="wide" data-first-focus autocomplete="off" spellcheck="false" maxlength="200"
    aria-label=${words('matches.search')} placeholder=${words('matches.search')} .value=${query}
    @input=${(/** @type {{ target: HTMLInputElement }} */ { target }) => update({ query: target.value })}>
  ${query.trim() ? matches(contents, query) : omitted}`;

/** @param {Page} page */
export const headOf = ({ title, about, actions, back: [address, name] = ['summary', words('page.records')] }) => html`
  ${actions ? omitted : html`<a class="link back no-print" id="back" href="#records/${address}">${name}</a>`}
  <div class="page-head"><h1>${title}</h1>${actions ?? omitted}</div>
  ${about ? html`<p class="soft">${about}</p>` : omitted}`;
