// Bytes, and the texts that stand for them (docs/spec/encoding.md).
import { Trouble } from './errors.js';

const DECODER = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });
const ENCODER = new TextEncoder();
export const utf8 = (string) => ENCODER.encode(string);
export const text = (bytes) => DECODER.decode(bytes);

export const join = (...parts) => joinAll(parts);
/** Join a list of any length: browsers limit the number of arguments. */
export function joinAll(parts) {
  const all = new Uint8Array(parts.reduce((size, part) => size + part.length, 0));
  let at = 0;
  for (const part of parts) {
    all.set(part, at);
    at += part.length;
  }
  return all;
}

export const same = (a, b) => a.length === b.length && a.every((byte, i) => byte === b[i]);

const HEX = Array.from({ length: 256 }, (_, byte) => byte.toString(16).padStart(2, '0'));
export function hex(bytes) {
  let digits = '';
  for (let i = 0; i < bytes.length; i += 1) digits += HEX[bytes[i]];
  return digits;
}

export function unhex(digits) {
  if (!/^(?:[0-9a-f]{2})*$/.test(digits)) throw new Trouble('bytes.malformed', 'not hexadecimal digits');
  return Uint8Array.from(digits.match(/../g) ?? [], (pair) => parseInt(pair, 16));
}

const PIECE = 0x8000; // So many arguments any browser takes.
export function base64(bytes) {
  const pieces = Array.from({ length: Math.ceil(bytes.length / PIECE) }, (_, i) =>
    String.fromCharCode(...bytes.subarray(i * PIECE, (i + 1) * PIECE)));
  return btoa(pieces.join(''));
}
export function fromBase64(string) {
  const characters = atob(string);
  const bytes = new Uint8Array(characters.length);
  for (let i = 0; i < bytes.length; i += 1) bytes[i] = characters.charCodeAt(i);
  return bytes;
}
export const unbase64url = (string) => fromBase64(string.replace(/-/g, '+').replace(/_/g, '/'));

export const random = (size) => crypto.getRandomValues(new Uint8Array(size));
export const sha256 = async (bytes) => new Uint8Array(await crypto.subtle.digest('SHA-256', bytes));

const DIGITS_MAX = 1000;
export const BASE32 = 'abcdefghijklmnopqrstuvwxyz234567';

/** The first letter of each kind of id that the pages use. A test compares them with `caretrace/protocol/ids.py`. */
export const LETTERS = { access: 'a', case: 'b', consent: 'c', record: 'r', study: 's', team: 't', request: 'w', exclusion: 'x' };

/** The text of an identifier, such as `r-…` for a record. */
export function typedId(letter, raw) {
  let out = '';
  let bits = 0;
  let value = 0;
  for (const byte of raw) {
    value = (value << 8) | byte;
    bits += 8;
    while (bits >= 5) {
      out += BASE32[(value >>> (bits - 5)) & 31];
      bits -= 5;
    }
    value &= (1 << bits) - 1;
  }
  return `${letter}-${out}${bits ? BASE32[(value << (5 - bits)) & 31] : ''}`;
}

/** The 32 bytes of an identifier; only its one text is read. */
export function rawId(letter, id) {
  const out = [];
  let bits = 0;
  let value = 0;
  for (const c of id.slice(2, 64)) {
    value = (value << 5) | BASE32.indexOf(c);
    bits += 5;
    if (bits >= 8) {
      out.push((value >>> (bits - 8)) & 255);
      bits -= 8;
    }
    value &= (1 << bits) - 1;
  }
  const raw = Uint8Array.from(out);
  if (raw.length !== 32 || typedId(letter, raw) !== id) {
    throw new Trouble('id.malformed', `not an identifier of the form ${letter}-…`);
  }
  return raw;
}

/** Bytes as decimal digits: QR codes hold them tightly, and every scanner types them right, whatever its keyboard. */
export const digitsOf = (bytes) => BigInt(`0x1${hex(bytes)}`).toString();

/** The bytes of digits that were scanned, typed or pasted. */
export function fromDigits(typed) {
  // A scanner may send its own mark first, such as `]Q1`.
  const digits = typed.trim().replace(/^\][A-Za-z]\d/, '').replace(/[\s-]/g, '');
  const found = digits.length <= DIGITS_MAX && /^\d+$/.test(digits) ? BigInt(digits).toString(16) : '';
  if (!/^1(?:[0-9a-f]{2})+$/.test(found)) throw new Trouble('code.malformed', 'no digits that stand for bytes');
  return unhex(found.slice(1));
}

const BASE58 = '123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz';
const ED25519_KEY = Uint8Array.of(0xed, 1);
const DID_LENGTH_MAX = 64;

export function encodeDid(key) {
  let number = BigInt(`0x${hex(join(ED25519_KEY, key))}`);
  let out = '';
  for (; number; number /= 58n) out = BASE58[Number(number % 58n)] + out;
  return `did:key:z${out}`;
}

/** The key that a DID is made of. */
export function parseDid(did) {
  let number = 0n;
  for (const c of did.slice('did:key:z'.length, DID_LENGTH_MAX)) {
    const digit = BASE58.indexOf(c);
    if (digit < 0) throw new Trouble('did.malformed', 'not a DID');
    number = number * 58n + BigInt(digit);
  }
  const digits = number.toString(16).padStart(68, '0');
  const key = digits.length === 68 ? unhex(digits).slice(2) : new Uint8Array(32);
  if (encodeDid(key) !== did) throw new Trouble('did.malformed', 'not a DID');
  return key;
}
