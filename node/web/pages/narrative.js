// Draws the texts and tables of a letter, and offers the files that a page cannot show.
import { fromBase64 } from '../js/bytes.js';
import { attachmentsOf } from '../js/fhir.js';
import { downloadName, extensionOf, typeToShow } from '../js/file_types.js';
import { textOf } from '../js/note_text.js';
import { words } from '../words/words.js';
import { html } from './template.js';
import { doing, h, save, showFile } from './view.js';

/** @typedef {import('../js/markup.js').Block} Block */

// So many characters of base64 are 6 bytes, which is enough for the signature of each type in js/file_type_table.js.
const SIGNATURE_CHARACTERS = 8;
// In characters: a line printer's width, and a typewriter's.
const TABLE_WIDTH_MAX = 132;
const PROSE_WIDTH_MIN = 80;
const SNIFFED_BYTES = 4096;

/** @param {import('../js/markup.js').Cell} cell */
const drawCell = ({ blocks, isHeading, columns, rows }) => (isHeading && blocks.length
  ? html`<th colspan=${columns} rowspan=${rows}>${drawBlocks(blocks)}</th> ` : html`<td colspan=${columns} rowspan=${rows}>${drawBlocks(blocks)}</td> `);

/** @type {(line: string) => boolean} Two spaces after a sentence are a typist's habit. */
const hasColumns = (line) => line.length <= TABLE_WIDTH_MAX && /[^\s.!?] {2}| {3}|\t/.test(line.trimEnd());

/**
 * Plain text lays its tables out with spaces. Their lines keep a fixed width and never wrap, and all else flows.
 * @param {string} text
 */
function drawPlainText(text) {
  /** @type {string[][]} A table ends at an empty line, or at one that is too long for it. */
  const runs = [];
  let isInRun = false;
  for (const line of text.split('\n')) {
    const mayBeRow = hasColumns(line) || (line.trim() !== '' && line.length <= PROSE_WIDTH_MIN);
    if (mayBeRow && isInRun) runs[runs.length - 1].push(line);
    else runs.push([line]);
    isInRun = mayBeRow;
  }
  const width = runs.flat().filter(hasColumns).reduce((most, line) => Math.max(most, line.trimEnd().length), 0);
  if (!width) return html`<p class="written">${text}</p>`;
  const place = h('div', { class: 'with-columns' }, runs.map((lines) => (lines.some(hasColumns)
    ? h('pre', { class: 'narrative', tabindex: '0' }, `${lines.join('\n')}\n`) : h('p', { class: 'written' }, `${lines.join('\n')}\n`))));
  place.style.setProperty('--characters', String(width));
  return place;
}

/** @type {(blocks: Block[]) => unknown[]} A wide table scrolls, so that each cell stays under its heading. */
export const drawBlocks = (blocks) => blocks.map((block) => (typeof block === 'string' ? drawPlainText(block)
  : html`<div class="narrative" tabindex="0"><table><tbody>${block.map((row) => html`<tr>${row.map(drawCell)}</tr>`)}</tbody></table></div>`));

/**
 * Save a record, or one of its attachments. XML and HTML are saved as text, which no click can run.
 * @param {string} record
 * @param {import('../js/file_types.js').StatedFile} file
 */
export const saveFile = (record, file) =>
  save(file.content, downloadName(record, extensionOf(file) || (textOf(file.content.subarray(0, SNIFFED_BYTES), 'text/plain') && 'txt')));

/**
 * @param {string} record
 * @param {{ content: Uint8Array, details?: import('../js/file_details.js').FileDetails }} opened
 */
export const saveRecord = (record, { content, details }) => saveFile(record, { content, type: details?.type ?? '', name: details?.name ?? '' });

/**
 * A button that opens a file in a tab of its own, which leaves no file behind. If the browser cannot show it, the button saves it.
 * @param {Uint8Array} beginning
 * @param {() => Uint8Array} contentOf
 * @param {() => void} saveIt
 */
function fileButton(beginning, contentOf, saveIt) {
  const type = typeToShow(beginning);
  // Many phones have no viewer. They would save the file under a random name, and open an empty tab.
  const canShow = type && (type !== 'application/pdf' || navigator.pdfViewerEnabled !== false);
  const kind = extensionOf({ content: beginning }).toUpperCase();
  const label = type ? words(canShow ? 'whole.openFile' : 'whole.saveKind', { type: kind }) : words('whole.saveFile');
  return html`<button class="attachment no-print" @click=${doing(() => (canShow ? showFile(contentOf(), type) : saveIt()))}>${label}</button>`;
}

/** @type {(record: string, attachment: { base64: string, type: string }) => unknown} */
export const attachmentButton = (record, { base64, type }) =>
  fileButton(beginningOf(base64), () => fromBase64(base64), () => saveFile(record, { content: fromBase64(base64), type }));

/** @type {(record: string, opened: Parameters<typeof saveRecord>[1]) => unknown} For a record that is itself a file. */
export const ownFileButton = (record, opened) =>
  (typeToShow(opened.content) ? fileButton(opened.content, () => opened.content, () => saveRecord(record, opened)) : html`<p class="soft">${words('whole.inFile')}</p>`);

/**
 * Return a button for each attachment of a resource that is no text.
 * @param {string} record
 * @param {Record<string, any>} resource
 */
export const attachmentButtons = (record, resource) =>
  attachmentsOf(resource).filter(({ base64, type }) => !textOf(base64, type)).map((each) => attachmentButton(record, each));

/** @param {string} base64 An attachment is decoded only when somebody opens it. */
function beginningOf(base64) {
  try {
    return fromBase64(base64.trimStart().slice(0, SIGNATURE_CHARACTERS));
  } catch {
    return new Uint8Array(); // It is not base64, and its button says so when pressed.
  }
}
