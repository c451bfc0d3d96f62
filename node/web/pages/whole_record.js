// Every element of the records behind a line, as their hospitals wrote them. The records are open already: nothing is fetched.
import { list, readable } from '../js/fhir.js';
import { resourceShown } from '../js/fhir_xml.js';
import { plainText, textOf } from '../js/note_text.js';
import { stated, words } from '../words/words.js';
import { ask, h, rows, save } from './view.js';

/** @typedef {Record<string, any>} RecordFile The class of record_list.js, which has no types. */

const DEPTH_MAX = 24;

/**
 * @param {Record<string, any>} holder
 * @param {number} depth
 * @returns {HTMLElement}
 */
function elementsOf(holder, depth) {
  /** @type {(name: string, value: any) => HTMLElement | string} */
  const shown = (name, value) => {
    if (value && typeof value === 'object') return depth < DEPTH_MAX ? elementsOf(value, depth + 1) : words('whole.inFile');
    if (name === 'data' && holder.contentType) return textOf(String(value), String(holder.contentType)) || words('whole.inFile');
    return name === 'div' ? plainText(String(value)) : String(value);
  };
  return h('dl', { class: 'elements' }, Object.entries(holder).filter(([, value]) => list(value).length).map(([name, values]) =>
    h('div', {}, h('dt', {}, name), list(values).map((value) => h('dd', {}, shown(name, value))))));
}

/**
 * @param {RecordFile} file
 * @param {string} record
 * @param {boolean} isOpen
 */
function recordOf({ here, listed }, record, isOpen) {
  const { content } = here.opened.get(record);
  const resource = resourceShown(content);
  const { title, moment } = readable(resource ?? {});
  const body = h('div', { class: 'stack' });
  const fill = () => body.replaceChildren(resource ? elementsOf(resource, 0) : h('p', { class: 'written' }, textOf(content) || words('whole.inFile')),
    h('p', {}, h('button', { onclick: () => save(content, record.slice(0, 12)) }, words('whole.save'))));
  if (isOpen) fill();
  const heading = [title, moment && stated(moment), here.names.hospital(listed.get(record).custodian)].filter(Boolean).join(', ');
  return h('li', {}, h('details', { class: 'wide', open: isOpen, ontoggle: () => body.childElementCount || fill() }, h('summary', {}, heading), body));
}

/**
 * Some records as folds.
 * @param {RecordFile} file
 * @param {string[]} records
 */
export const wholeRecords = (file, records, isFirstOpen = true) =>
  rows(records, (/** @type {string} */ record) => recordOf(file, record, isFirstOpen && record === records[0]));

/**
 * A line's title, as a button that opens its records.
 * @param {RecordFile} file
 * @param {string} title
 * @param {string[]} records
 */
export function recordButton(file, title, records) {
  const open = () => ask(title, wholeRecords(file, records));
  return h('button', { class: 'record', 'aria-haspopup': 'dialog', title: words('whole.open'), onclick: open }, title);
}
