// Draws the texts and tables of a letter, and offers the files that a page cannot show.
import { fromBase64 } from '../js/bytes.js';
import { attachmentsOf } from '../js/fhir.js';
import { downloadName, extensionOf, typeToShow } from '../js/file_types.js';
import { textOf } from '../js/note_text.js';
import { words } from '../words/words.js';
import { html } from './template.js';
import { doing, save, showFile } from './view.js';

/** @typedef {import('../js/markup.js').Block} Block */

const SIGNATURE_CHARACTERS = 8;

/** @param {import('../js/markup.js').Cell} cell */
const drawCell = ({ blocks, isHeading, columns, rows }) => (isHeading && blocks.length
  ? html`<th colspan=${columns} rowspan=${rows}>${drawBlocks(blocks)}</th> ` : html`<td colspan=${columns} rowspan=${rows}>${drawBlocks(blocks)}</td> `);

/** @type {(blocks: Block[]) => unknown[]} A wide table scrolls, so that each cell stays under its heading. */
export const drawBlocks = (blocks) => blocks.map((block) => (typeof block === 'string' ? html`<p class="written">${block}</p>`
  : html`<div class="narrative" tabindex="0"><table><tbody>${block.map((row) => html`<tr>${row.map(drawCell)}</tr>`)}</tbody></table></div>`));

/**
 * Save a record, or one of its attachments.
 * @param {string} record
 * @param {import('../js/file_types.js').StatedFile} file
 */
export const saveFile = (record, file) => save(file.content, downloadName(record, extensionOf(file) || (textOf(file.content) && 'txt')));

/**
 * @param {string} record
 * @param {{ content: Uint8Array, details?: import('../js/file_details.js').FileDetails }} opened
 */
export const saveRecord = (record, { content, details }) => saveFile(record, { content, type: details?.type ?? '', name: details?.name ?? '' });

/**
 * Return a button for each attachment of a resource that is no text. One that the browser can show leaves no file behind.
 * @param {string} record
 * @param {Record<string, any>} resource
 */
export const attachmentButtons = (record, resource) => attachmentsOf(resource).filter(({ base64, type }) => !textOf(base64, type)).map(({ base64, type }) => {
  const beginning = beginningOf(base64);
  const shownAs = typeToShow(beginning);
  const open = doing(() => (shownAs ? showFile(fromBase64(base64), shownAs) : saveFile(record, { content: fromBase64(base64), type })));
  const label = shownAs ? words('whole.openFile', { type: extensionOf({ content: beginning }).toUpperCase() }) : words('whole.saveFile');
  return html`<button class="attachment no-print" @click=${open}>${label}</button>`;
});

/** @param {string} base64 An attachment is decoded only when somebody opens it. */
function beginningOf(base64) {
  try {
    return fromBase64(base64.trimStart().slice(0, SIGNATURE_CHARACTERS));
  } catch {
    return new Uint8Array(); // It is not base64, and its button says so when pressed.
  }
}
