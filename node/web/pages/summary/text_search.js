// Finds words in the opened records, whatever their case and accents. Nothing is fetched, and nobody learns the words.
import { attachmentsOf } from '../../js/fhir.js';
import { plainText, textOf } from '../../js/note_text.js';
import { isWithdrawn } from './entries.js';

/** @typedef {import('./contents.js').Entry & { title: string, text?: string }} Row */

// These elements are for programs.
const TECHNICAL = ['resourceType', 'id', 'meta', 'reference', 'system', 'url', 'data', 'contentType'];
// The characters that a passage shows on each side of its word.
const AROUND = 60;

/** @param {string} text */
const plain = (text) => text.toLowerCase().normalize('NFD').replace(/\p{M}/gu, '').replaceAll('ß', 'ss');
// People type "ue" for "ü", and "6,8" for "6.8".
const loose = (/** @type {string} */ text) => plain(text).replace(/(?<=[aou])e/g, '').replace(/(?<=\d),(?=\d)/g, '.');

/**
 * Return the lines of text in a row, and whether it has a file whose text is unknown.
 * @param {Row} row
 */
function textsOf({ resource, type, title, text = '' }) {
  // No view shows what was withdrawn: it is wrong, or about somebody else.
  if (isWithdrawn({ resource })) return { texts: [title], isUnread: false };
  // A row without a `type` is no FHIR resource. It has its content as `text`, which is empty if that is no text.
  const files = type ? attachmentsOf(resource).map((file) => textOf(file.base64, file.type)) : [text];
  const texts = [title, ...files];
  const holders = [resource];
  for (const holder of holders) {
    for (const [name, value] of Object.entries(holder)) {
      if (TECHNICAL.includes(name) || value === null) continue;
      if (typeof value === 'object') holders.push(value);
      else texts.push(name === 'div' ? plainText(String(value)) : String(value));
    }
  }
  return { texts: texts.flatMap((each) => each.split('\n')), isUnread: files.includes('') };
}

/**
 * Return the first word of a text that fits, between the text before and after it.
 * @param {string} text
 * @param {(text: string) => boolean} fits
 */
function passageOf(text, fits) {
  const found = [...text.matchAll(/\S+/g)].find(([each]) => fits(each));
  const [word, at] = [found?.[0] ?? '', found?.index ?? 0];
  const [from, to] = [Math.max(0, at - AROUND), at + word.length + AROUND];
  return [`${from ? '…' : ''}${text.slice(from, at)}`, word, `${text.slice(at + word.length, to)}${to < text.length ? '…' : ''}`];
}

/**
 * Return a function that finds the rows with all words of a query, and the number of records with `unread` files.
 * @template {Row} T
 * @param {T[]} rows
 */
export function searchIn(rows) {
  const index = rows.map((row) => {
    const { texts, isUnread } = textsOf(row);
    const whole = texts.join('\n');
    return { row, texts, isUnread, plainly: plain(whole), loosely: loose(whole) };
  });
  /** @param {string} query */
  function find(query) {
    const wanted = query.split(/\s+/).filter(Boolean).map((word) => [plain(word), loose(word)]);
    const fits = (/** @type {string} */ text) => wanted.some(([a, b]) => plain(text).includes(a) || loose(text).includes(b));
    return index.filter(({ plainly, loosely }) => wanted.every(([a, b]) => plainly.includes(a) || loosely.includes(b)))
      .map(({ row, texts }) => ({ row, isInTitle: fits(row.title), passage: () => passageOf(texts.find(fits) ?? '', fits) }));
  }
  return { find, unread: new Set(index.filter(({ isUnread }) => isUnread).map(({ row }) => row.record)).size };
}
