// The text of a note that a page can show: plain text, or HTML without its markup.
import { fromBase64 } from './bytes.js';

const BYTES_MAX = 1 << 20;
const ENTITIES = { lt: '<', gt: '>', amp: '&', quot: '"', apos: '\'', nbsp: ' ', auml: 'ä', ouml: 'ö', uuml: 'ü', Auml: 'Ä', Ouml: 'Ö', Uuml: 'Ü', szlig: 'ß', micro: 'µ', deg: '°', le: '≤', ge: '≥' };

function entity(whole, name) {
  const code = name.startsWith('#') ? Number(name.slice(1).replace(/^x/i, '0x')) : NaN;
  if (code > 0 && code <= 0x10ffff) return String.fromCodePoint(code);
  return Object.hasOwn(ENTITIES, name) ? ENTITIES[name] : whole;
}

export const unescaped = (text) => text.replace(/&(#?\w{1,8});/g, entity);

const DELETED = /^<(?:del|s|strike)[\s>]|\srevised\s*=\s*["']\s*delete|line-through/i;
const [LOWERED, RAISED] = ['0123456789+-−', '⁰¹²³⁴⁵⁶⁷⁸⁹⁺⁻⁻'];
const nameOf = (tag) => tag.match(/^<\/?([\w:.-]*)/)[1].toLowerCase();
const raised = (text) => (/^[\d+−-]+$/.test(text) ? [...text].map((sign) => RAISED[LOWERED.indexOf(sign)]).join('') : text && `^${text}`);

/** Remove the elements that their author has deleted, from texts and tags in turns. One that never ends stays. */
function withoutDeleted(pieces) {
  let [start, depth] = [0, 0];
  for (let place = 1; place < pieces.length; place += 2) {
    const tag = pieces[place];
    if (tag.endsWith('/>') || !(depth ? nameOf(tag) === nameOf(pieces[start]) : DELETED.test(tag))) continue;
    if (!depth) start = place;
    depth += tag[1] === '/' ? -1 : 1;
    if (!depth) pieces.fill('', start, place + 1);
  }
  return pieces;
}

/** The words in HTML or in CDA's narrative, with line breaks and exponents. They become a text node, so nothing in them can run. */
export function plainText(html) {
  let [isHidden, isRaised] = [false, false];
  const pieces = withoutDeleted(html.split(/(<[a-z/!?][^<>]*>)/i)).map((piece, place, all) => {
    if (place % 2 === 0) return isHidden ? '' : isRaised ? raised(unescaped(piece).trim()) : unescaped(piece);
    if (/^<\/?(script|style)\b/i.test(piece)) isHidden = piece[1] !== '/';
    if (/^<\/?sup\b/i.test(piece)) isRaised = piece[1] !== '/' && !piece.endsWith('/>');
    // A dose of 5 with the footnote 1 must not read as 51.
    if (/^<\/?footnote\b/.test(piece)) return piece[1] === '/' ? '] ' : ' [';
    if (/^<(p|paragraph|div|[oud]l|list|table|h[\dr])\b/i.test(piece) && /\S$/.test(all[place - 1])) return '\n';
    return /^<(br|\/(p|div|li|tr|dt|dd|caption|h\d))\b/i.test(piece) ? '\n' : /^<\/t[dh]/i.test(piece) ? ' ' : '';
  });
  return pieces.join('').trim();
}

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
export function textOf(content, type = '') {
  if ((type && !/^(text\/(?!rtf|xml)|application\/xhtml)/i.test(type)) || content.length > BYTES_MAX) return '';
  let text;
  try {
    text = decoded(typeof content === 'string' ? fromBase64(content) : content, type.match(/charset="?([\w-]+)/i)?.[1]);
  } catch {
    return ''; // It is not base64.
  }
  if (/[\0-\x08\x0e-\x19]/.test(text) || /^\s*(%PDF|\{\\rtf)/.test(text) || (!type && /^\s*[<{]/.test(text))) return '';
  return (/html/i.test(type) ? plainText(text) : text.trim()).replace(/\r\n?/g, '\n');
}
