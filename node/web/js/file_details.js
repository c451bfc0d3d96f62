// The name and the date of a file, which only its custodian knows (docs/spec/records.md, File names).
import { secretbox } from '../vendor/noble-ciphers/salsa.js';
import { LETTERS, text, typedId, unhex } from './bytes.js';
import { get } from './node.js';

/** @typedef {{ name: string, date: string, hasFailed?: boolean }} FileDetails Name and date are empty if its sender has stated none. */

const NONCE_BYTES = 24;
const NAME_BYTES = 255; // The media type follows.

/**
 * @param {Uint8Array} key
 * @param {string} hex
 */
function decrypt(key, hex) {
  const box = unhex(hex);
  const padded = secretbox(key, box.slice(0, NONCE_BYTES)).open(box.slice(NONCE_BYTES));
  return text(padded.slice(0, NAME_BYTES)).replace(/\0+$/, '');
}

/**
 * The content does not depend on them, so a failure is only noted. Another hospital has written both, so they are checked.
 * @param {any} me
 * @param {{ access: Uint8Array, fileNameKey: Uint8Array }} read
 * @returns {Promise<FileDetails>}
 */
export async function fetchFileDetails(me, { access, fileNameKey }) {
  try {
    const sent = await get(me, `/v1/accesses/${typedId(LETTERS.access, access)}/file-details`);
    const name = sent.file_name ? decrypt(fileNameKey, sent.file_name) : '';
    const date = decrypt(fileNameKey, sent.date);
    return { name: name.replace(/[\p{C}/\\]/gu, '_'), date: Number.isNaN(Date.parse(date)) ? '' : date };
  } catch {
    return { name: '', date: '', hasFailed: true };
  }
}
