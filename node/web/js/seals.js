// What is sealed to one reader (docs/spec/records.md, Seals): HPKE (RFC 9180), mode base, X25519 with HKDF-SHA256,
// HKDF-SHA256, ChaCha20-Poly1305. The curve is the browser's, so the secret key stays where no script reads it.
import { chacha20poly1305 } from '../vendor/noble-ciphers/chacha.js';
import { join, text, utf8 } from './bytes.js';
import { Trouble } from './errors.js';
import { pack } from './msgpack.js';

const VERSION = utf8('HPKE-v1');
const KEM = join(utf8('KEM'), Uint8Array.of(0, 0x20));
const SUITE = join(utf8('HPKE'), Uint8Array.of(0, 0x20, 0, 1, 0, 3));
const NOTHING = new Uint8Array(0);
const NO_SALT = new Uint8Array(32); // WebCrypto's HMAC takes no empty key, and zeros give the same result.
const WORDS_BYTES = 512;

export async function hmac(key, data) {
  const imported = await crypto.subtle.importKey('raw', key, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign']);
  return new Uint8Array(await crypto.subtle.sign('HMAC', imported, data));
}

const labelled = (suite, label, bytes) => join(VERSION, suite, utf8(label), bytes);
const hashOf = (label, bytes) => hmac(NO_SALT, labelled(SUITE, label, bytes));
let pskIdHash = null;

/** HPKE's LabeledExtract of a secret. Returns the LabeledExpand of the result. */
async function extract(suite, salt, secretLabel, secret) {
  const key = await crypto.subtle.importKey('raw', labelled(suite, secretLabel, secret), 'HKDF', false, ['deriveBits']);
  return async (label, context, size) => {
    const info = join(Uint8Array.of(0, size), labelled(suite, label, context));
    return new Uint8Array(await crypto.subtle.deriveBits({ name: 'HKDF', hash: 'SHA-256', salt, info }, key, 8 * size));
  };
}

async function cipherOf(secretKey, theirs, encapsulated, recipient, info) {
  const other = await crypto.subtle.importKey('raw', theirs, 'X25519', false, []);
  const agreed = new Uint8Array(await crypto.subtle.deriveBits({ name: 'X25519', public: other }, secretKey, 256));
  const expandAgreed = await extract(KEM, NO_SALT, 'eae_prk', agreed);
  const shared = await expandAgreed('shared_secret', join(encapsulated, recipient), 32);
  pskIdHash ??= await hashOf('psk_id_hash', NOTHING);
  const context = join(Uint8Array.of(0), pskIdHash, await hashOf('info_hash', info));
  const expand = await extract(SUITE, shared, 'secret', NOTHING);
  return chacha20poly1305(await expand('key', context, 32), await expand('base_nonce', context, 12));
}

export async function openSeal(me, sealed, info) {
  const encapsulated = sealed.slice(0, 32);
  const cipher = await cipherOf(me.sealing, encapsulated, encapsulated, me.sealingPublic, info);
  try {
    return cipher.decrypt(sealed.slice(32));
  } catch {
    throw new Trouble('seal.invalid', 'this was not sealed to this key, or for something else');
  }
}

export async function seal(recipient, plain, info) {
  const pair = await crypto.subtle.generateKey('X25519', true, ['deriveBits']);
  const encapsulated = new Uint8Array(await crypto.subtle.exportKey('raw', pair.publicKey));
  const cipher = await cipherOf(pair.privateKey, recipient, encapsulated, recipient, info);
  return join(encapsulated, cipher.encrypt(plain));
}

// Words of an emergency: filled up, so that their length tells nothing.
const aboutWords = (network, patient, practitioner) =>
  join(utf8('CARETRACE/words/1'), pack([network.chainId, patient, practitioner]));

export async function sealWords(network, patient, practitioner, readers, said) {
  const plain = new Uint8Array(WORDS_BYTES);
  const bytes = utf8(said.trim());
  if (!bytes.length) throw new Trouble('emergency.words_missing', 'nothing was said');
  if (bytes.length > WORDS_BYTES) throw new Trouble('emergency.words_too_long', 'more than 512 bytes');
  plain.set(bytes);
  const info = aboutWords(network, patient, practitioner);
  return Promise.all(readers.map(async (reader) => [reader, await seal(reader, plain, info)]));
}

/** What somebody said, or null if it cannot be opened. Attack: who sealed it so keeps the patient from the whole page. */
export async function openWords(me, network, patient, practitioner, sealed) {
  try {
    return text(await openSeal(me, sealed, aboutWords(network, patient, practitioner))).replace(/\0+$/, '');
  } catch {
    return null;
  }
}
