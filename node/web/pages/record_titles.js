// The titles of some of a patient's records. They are encrypted, so showing them reads the records.
import { readable } from '../js/fhir.js';
import { resourceShown } from '../js/fhir_xml.js';
import { textOf } from '../js/note_text.js';
import { loadWordsOf, stated, words } from '../words/words.js';
import { entriesOf } from './summary/contents.js';
import { excerptOf, isMessage } from './summary/derived.js';
import { html } from './template.js';
import { doing, h, present } from './view.js';

/** @typedef {{ record: string, category: string, custodian: string, chart?: string }} NamedRecord */

const OPENED_AT_ONCE = 64;

/**
 * @param {any} here
 * @param {NamedRecord[]} records
 */
export function recordTitles(here, records) {
  const list = h('ul', { class: 'lines' });
  const progress = h('div', { class: 'stack' });
  /** The records without a line. Those that have failed are last, so that they hold up no others. */
  let waiting = records;
  const more = h('button', { class: 'plain', onclick: doing(showMore) }, words('app.more'));

  async function showMore() {
    const [{ failures, openRecords }, { ownPurpose }] = await Promise.all([import('./record_list.js'), import('./my_records.js'), loadWordsOf('chart')]);
    const batch = waiting.slice(0, OPENED_AT_ONCE);
    const failed = await openRecords(here, batch, ownPurpose(here), progress);
    progress.replaceChildren(...failures(here, failed));
    list.append(...present(batch.filter(({ record }) => here.opened.has(record)).map((record) => titleLine(here, record))));
    waiting = [...waiting.slice(OPENED_AT_ONCE), ...failed.map(({ record }) => record)];
    more.hidden = !waiting.length;
  }
  more.click();
  return h('div', {}, list, progress, more);
}

/**
 * @param {any} here
 * @param {NamedRecord} named
 */
function titleLine(here, named) {
  const { title, about } = describeRecord(here, named);
  return html`<li><span>${title}</span> <span class="soft">${about}</span></li>`;
}

/**
 * The `title` of an open record, and its date and hospital.
 * @param {any} here
 * @param {NamedRecord} named
 */
export function describeRecord({ names, opened }, { record, category, custodian }) {
  const { content, details } = opened.get(record);
  const resource = resourceShown(content);
  // A letter's title may be in its attachment. Without any, `readable` gives the FHIR type.
  const entries = entriesOf([{ record, hospital: '', resource }], new Date().toISOString()).map((entry) => ({ type: entry.type, ...readable(entry.resource) }));
  const titled = entries.find(({ title, type }) => title && title !== type);
  const moment = details?.date || (titled ?? entries[0]).moment;
  const text = resource ? '' : textOf(content);
  let untitled = words('untitled.other', { kind: words(`kind.${category}`) });
  if (resource?.resourceType === 'Encounter') untitled = words('untitled.visit');
  if (isMessage(/** @type {any} */ ({ text }))) untitled = words('untitled.message');
  const title = details?.name || (titled?.title ?? untitled);
  return {
    title: resource && excerptOf(/** @type {any} */ ({ resource })) ? words('untitled.excerpt', { title }) : title,
    about: [moment && stated(moment), names.hospital(custodian)].filter(Boolean).join(' · '),
  };
}
