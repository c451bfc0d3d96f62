// The name, the media type and the date of a file, which only its custodian knows (docs/spec/records.md, File names).
import { secretbox } from '../vendor/noble-ciphers/salsa.js';
import { LETTERS, text, typedId, unhex } from './bytes.js';
import { get } from './node.js';

/** @typedef {{ name: string, type: string, date: string, hasFailed?: boolean }} FileDetails Each is empty if its sender has stated none. */

const NONCE_BYTES = 24;
const NAME_BYTES = 255; // The media type follows.

/**
 * @param {Uint8Array} key
 * @param {string} hex
 */
function decrypt(key, hex) {
  const box = unhex(hex);
  return secretbox(key, box.slice(0, NONCE_BYTES)).open(box.slice(NONCE_BYTES));
}

/** @param {Uint8Array} padded */
const unpadded = (padded) => text(padded).replace(/\0+$/, '');

/**
 * The content does not depend on them, so a failure is only noted. Another hospital has written them, so they are checked.
 * @param {any} me
 * @param {{ access: Uint8Array, fileNameKey: Uint8Array }} read
 * @returns {Promise<FileDetails>}
 */
export async function fetchFileDetails(me, { access, fileNameKey }) {
  try {
    const sent = await get(me, `/v1/accesses/${typedId(LETTERS.access, access)}/file-details`);
    const nameAndType = sent.file_name ? decrypt(fileNameKey, sent.file_name) : new Uint8Array();
    const date = unpadded(decrypt(fileNameKey, sent.date));
    return {
      name: unpadded(nameAndType.slice(0, NAME_BYTES)).replace(/[\p{C}/\\]/gu, '_'),
      type: unpadded(nameAndType.slice(NAME_BYTES)),
      date: Number.isNaN(Date.parse(date)) ? '' : date,
    };
  } catch {
    return { name: '', type: '', date: '', hasFailed: true };
  }
}
