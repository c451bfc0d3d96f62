// The patient's pages are lists of short rows. A row opens its facts, what an action would do, and its button.
import { html, omitted } from './template.js';
import { h, icon } from './view.js';

/**
 * @typedef {object} Row
 * @property {unknown} title
 * @property {unknown} [badge]
 * @property {unknown} [aside] a time or a count, beside the title
 * @property {unknown} [deed] the line that matters most
 * @property {unknown} [note]
 * @property {unknown} [end] a count or a value, before the arrow
 * @property {'' | 'red' | 'amber'} [tone] the colour of a deed that warns
 */

/**
 * @param {string} name
 * @param {'' | 'red' | 'amber' | 'off'} tone
 */
export const iconBadge = (name, tone = '') => html`<span class="badge ${tone}" aria-hidden="true">${icon(name)}</span>`;

/** @param {string} [initials] */
export const personBadge = (initials) => (initials ? html`<span class="badge" aria-hidden="true">${initials}</span>` : iconBadge('person'));

/** @param {Row} row */
export const rowFace = ({ title, badge, aside, deed, note, end, tone = '' }) => html`${badge ?? omitted}
  <span class="row-text ${tone}">
    <span class="row-title"><strong>${title}</strong> ${aside ? html`<span class="soft when">${aside}</span>` : omitted}</span>
    ${deed ? html`<span class="deed">${deed}</span>` : omitted}
    ${note ? html`<span class="soft">${note}</span>` : omitted}
  </span>
  ${end ? html`<span class="soft row-end">${end}</span>` : omitted}`;

/**
 * @param {Record<string, unknown> & { href: string }} attributes
 * @param {Row} row
 */
export const linkRow = (attributes, row) => h('a', attributes, rowFace(row));

/**
 * A row that opens something in front of the page.
 * @param {() => void} open
 * @param {Row} row
 */
export const buttonRow = (open, row) => html`<button class="row-button" aria-haspopup="dialog" @click=${open}>${rowFace(row)}</button>`;

/**
 * A card of links and folds, below its heading. Nothing if it has no row.
 * @param {unknown[]} rows
 * @param {{ heading?: string, id?: string, isAlarm?: boolean }} [options]
 */
export function rowList(rows, { heading, id, isAlarm } = {}) {
  const items = rows.filter(Boolean).map((row) => h('li', {}, row));
  if (!items.length) return null;
  return h('div', { id, class: 'apart' }, heading && h('h2', {}, heading), h('ul', { class: isAlarm ? 'card rows alarm' : 'card rows' }, items));
}

/**
 * A card of labelled facts. A fact may have several lines, and is left out if it has none.
 * @param {[string, unknown][]} facts
 */
export function factList(facts, attributes = {}) {
  return h('dl', { class: 'card fact-list', ...attributes }, facts.map(([label, content]) => {
    const lines = [content].flat(Infinity).filter(Boolean);
    return lines.length > 0 && h('div', {}, h('dt', {}, label), lines.map((line) => h('dd', {}, line)));
  }));
}

/** @param {unknown} text */
export const smallPrint = (text) => text && h('span', { class: 'soft' }, text);
