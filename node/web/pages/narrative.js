// Draws the texts and tables of a letter, and offers the files that a page cannot show.
import { fromBase64 } from '../js/bytes.js';
import { attachmentsOf, resourceIn } from '../js/fhir.js';
import { extensionOfContent, extensionOfType } from '../js/file_types.js';
import { textOf } from '../js/note_text.js';
import { words } from '../words/words.js';
import { html } from './template.js';
import { doing, save } from './view.js';

/** @typedef {import('../js/markup.js').Block} Block */

/** @param {import('../js/markup.js').Cell} cell */
const drawCell = ({ blocks, isHeading, columns, rows }) => (isHeading && blocks.length
  ? html`<th colspan=${columns} rowspan=${rows}>${drawBlocks(blocks)}</th> ` : html`<td colspan=${columns} rowspan=${rows}>${drawBlocks(blocks)}</td> `);

/** @type {(blocks: Block[]) => unknown[]} A wide table scrolls, so that each cell stays under its heading. */
export const drawBlocks = (blocks) => blocks.map((block) => (typeof block === 'string' ? html`<p class="written">${block}</p>`
  : html`<div class="narrative" tabindex="0"><table><tbody>${block.map((row) => html`<tr>${row.map(drawCell)}</tr>`)}</tbody></table></div>`));

/**
 * Save an open record under its id. Its name is content, and would stay in the downloads of a shared PC.
 * @param {string} record
 * @param {{ content: Uint8Array, details?: import('../js/file_details.js').FileDetails }} opened
 */
export function saveRecord(record, { content, details }) {
  const extension = extensionOfContent(content)
    || extensionOfType(details?.type ?? '')
    || (resourceIn(content) && 'json')
    || (textOf(content) && 'txt');
  const shortId = record.slice(0, 12);
  save(content, extension ? `${shortId}.${extension}` : shortId);
}

/**
 * Return a button for each attachment of a resource that is no text.
 * @param {Record<string, any>} resource
 */
export const attachmentButtons = (resource) => attachmentsOf(resource).filter(({ base64, type }) => !textOf(base64, type)).map(({ base64, type }) => {
  const extension = extensionOfType(type);
  const open = doing(() => (extension ? save(fromBase64(base64), `document.${extension}`, type) : save(fromBase64(base64), 'document')));
  return html`<button class="attachment no-print" @click=${open}>${words(extension ? 'whole.openFile' : 'whole.saveFile', { type: extension?.toUpperCase() })}</button>`;
});
