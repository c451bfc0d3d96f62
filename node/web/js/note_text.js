// The text of a note that a page can show: plain text, or HTML without its markup.
import { fromBase64 } from './bytes.js';
import { flatten, readBlocks } from './markup.js';

const BYTES_MAX = 1 << 20;

export const plainText = (markup) => flatten(readBlocks(markup));

/** The text in some bytes: by their byte order mark, else in `charset` or UTF-8, else in Windows-1252. */
export function decoded(bytes, charset) {
  const byMark = { 65534: 'utf-16le', 65279: 'utf-16be' }[bytes[0] * 256 + bytes[1]];
  try {
    return new TextDecoder(byMark ?? charset ?? 'utf-8', { fatal: true }).decode(bytes);
  } catch {
    return new TextDecoder('windows-1252').decode(bytes);
  }
}

/** The text in some bytes or in base64; empty if they are another kind of file. Without a media type, it is guessed. */
export const textOf = (content, type = '') => flatten(blocksOfFile(content, type));

/**
 * The same with its tables, or with all that `read` keeps of HTML.
 * @template [T=import('./markup.js').Block]
 * @param {string | Uint8Array} content
 * @param {(markup: string) => T[]} [read]
 * @returns {(T | string)[]}
 */
export function blocksOfFile(content, type = '', read = readBlocks) {
  if ((type && !/^(text\/(?!rtf|xml)|application\/xhtml)/i.test(type)) || content.length > BYTES_MAX) return [];
  let text;
  try {
    text = decoded(typeof content === 'string' ? fromBase64(content) : content, type.match(/charset="?([\w-]+)/i)?.[1]);
  } catch {
    return []; // It is not base64.
  }
  if (/[\0-\x08\x0e-\x19]/.test(text) || /^\s*(%PDF|\{\\rtf)/.test(text) || (!type && /^\s*[<{]/.test(text))) return [];
  return /html/i.test(type) ? read(text) : [text.replace(/\r\n?/g, '\n').replace(/^\s*\n|^ {1,2}(?! )/, '').trimEnd()].filter(Boolean);
}
