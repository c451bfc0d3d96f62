// QR codes: drawn for others to scan, and read from pictures that somebody took.
import { encodeDid, parseDid } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { words } from '../words/words.js';
import { drawn, h, say, troubleWords } from './view.js';

const PICTURE_BYTES_MAX = 64 << 20;
const TEXT_BYTES_MAX = 64 << 10;
const SIDE_MAX = 2000;
const BORDER = 4;

/** A QR code; `label` says in words what it holds. */
export async function codeImage(text, label) {
  const { encodeQR } = await import('../vendor/qr/index.js');
  const rows = encodeQR(text, 'raw', { ecc: 'medium', border: BORDER });
  const lines = rows.flatMap((row, y) => [...row.map((dark) => (dark ? 1 : 0)).join('').matchAll(/1+/g)]
    .map(({ 0: run, index }) => `M${index} ${y}h${run.length}v1h-${run.length}z`));
  return drawn('svg', { class: 'qr', viewBox: `0 0 ${rows.length} ${rows.length}`, role: 'img', 'aria-label': label },
    drawn('path', { d: lines.join('') }));
}

/** How a code ends. Two people compare it on their screens, whose languages may differ. */
export const endOfCode = (did) => h('strong', { class: 'whole' }, `…${did.slice(-6)}`);

/** The text of a file, or of the QR code on a picture. */
export async function textIn(file) {
  const isPicture = file.type.startsWith('image/');
  if (file.size > (isPicture ? PICTURE_BYTES_MAX : TEXT_BYTES_MAX)) throw new Trouble('file.too_large', 'a large file');
  if (!isPicture) return file.text();
  const { decodeQR } = await import('../vendor/qr/decode.js');
  const picture = await createImageBitmap(file).catch(() => null);
  if (!picture) throw new Trouble('code.unreadable', 'no picture that this browser knows');
  const scale = Math.min(1, SIDE_MAX / Math.max(picture.width, picture.height));
  const [width, height] = [picture.width, picture.height].map((side) => Math.max(1, Math.round(side * scale)));
  const canvas = h('canvas', { width, height });
  const context = canvas.getContext('2d');
  context.drawImage(picture, 0, 0, width, height);
  try {
    // By default the library guesses the code's corners only once, which suits a video, but misses sharp pictures too.
    return decodeQR(context.getImageData(0, 0, width, height), { effort: Infinity, timeLimit: 3000 });
  } catch {
    throw new Trouble('code.unreadable', 'no QR code was found');
  }
}

/** The code of a person in a field. One with a mistake is refused while the field still has it. */
export const didIn = ({ value }) => encodeDid(parseDid(value.trim()));

/** A field for somebody's code: typed, pasted, sent by a scanner, or read from a picture of it. */
export function codeField(name, label, { hint = null, value = '', required = true } = {}) {
  const input = h('input', { name, required, autocomplete: 'off', spellcheck: 'false', value });
  const read = async ({ target }) => {
    const [file] = target.files;
    if (!file) return;
    input.value = '';
    // The form can be sent already: `doing` waits for `reading`.
    input.required = false;
    say(words('picture.reading'), false, target);
    input.reading = textIn(file).then((text) => { input.value = text; });
    await input.reading.then(() => say(''), (error) => say(troubleWords(error), true, target));
    input.reading = null;
    input.required = required;
    target.value = '';
  };
  return h('div', { class: 'tight' },
    h('label', { class: 'field' }, label, hint && h('span', { class: 'soft' }, hint), input),
    h('label', { class: 'from-picture' }, words('picture.choose'),
      h('input', { type: 'file', accept: 'image/*', 'data-picture-of': name, onchange: read })));
}
