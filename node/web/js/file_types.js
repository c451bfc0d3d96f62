// The name with which a record or an attachment is saved, so that the reader's device can open it.
// The table and its rules are those of the commands (caretrace/client/media_types.py). But a page saves no web page or XML as such, which a click could run.
import { BEGINNING_BYTES, FILE_TYPES } from './file_type_table.js';

// In the table, a `signature` is a beginning that no other format has, so it overrules the stated type and name.
// `hints` are lower-case beginnings that only suggest a format, so they count last. Both are sought in the first
// `BEGINNING_BYTES` of a file. `mayRun`: a browser that opens such a file runs its scripts.
const SAFE_TYPES = FILE_TYPES.filter(({ mayRun }) => !mayRun);
const SHOWN_BY_BROWSERS = ['pdf', 'png', 'jpg'];
const ID_CHARACTERS = 12;

/** @typedef {{ content: Uint8Array, type?: string, name?: string }} StatedFile Its sender has chosen its media type and its name. */

/** @param {Uint8Array} content */
const beginningOf = (content) => String.fromCharCode(...content.subarray(0, BEGINNING_BYTES));

/** @param {Uint8Array} content */
const typeOfSignature = (content) => SAFE_TYPES.find(({ signature }) => signature && beginningOf(content).startsWith(signature));

/**
 * Return a file's extension; empty if nothing tells a safe one.
 * @param {StatedFile} file
 */
export function extensionOf({ content, type = '', name = '' }) {
  const mediaType = type.split(';')[0].trim().toLowerCase();
  const found = typeOfSignature(content)
    ?? SAFE_TYPES.find(({ mediaTypes }) => mediaTypes.includes(mediaType))
    ?? SAFE_TYPES.find(({ extensions }) => extensions.some((each) => name.toLowerCase().endsWith(`.${each}`)))
    ?? SAFE_TYPES.find(({ hints }) => hints.some((each) => beginningOf(content).toLowerCase().startsWith(each)));
  return found?.extensions[0] ?? '';
}

/**
 * Return the name of a download: its record's id. Its own name is content, and would stay in the downloads of a shared PC.
 * @param {string} record
 * @param {string} extension
 */
export const downloadName = (record, extension) => [record.slice(0, ID_CHARACTERS), extension].filter(Boolean).join('.');

/**
 * Return the media type with which a browser can show a file by itself; empty if it cannot. Only the file's signature counts.
 * @param {Uint8Array} content
 */
export function typeToShow(content) {
  const found = typeOfSignature(content);
  return found && SHOWN_BY_BROWSERS.includes(found.extensions[0]) ? found.mediaTypes[0] : '';
}
