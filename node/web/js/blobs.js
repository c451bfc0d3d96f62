// The ciphertext of a record (docs/spec/records.md, Blob): libsodium's secretstream, reading only.
import { blake2b } from '../vendor/noble-hashes/blake2.js';
import { chacha20, hchacha } from '../vendor/noble-ciphers/chacha.js';
import { poly1305 } from '../vendor/noble-ciphers/_poly1305.js';
import { join, same, text, utf8 } from './bytes.js';
import { Trouble } from './errors.js';

const PREFIX_BYTES = 12;
const HEADER_BYTES = 24;
const OVERHEAD_BYTES = 17; // Of each chunk: its tag, and the authenticator.
const CHUNK_BYTES_MAX = 1 << 20;
const [MESSAGE, FINAL] = [0, 3];
const ZEROS = new Uint8Array(64);

const changed = () => new Trouble('record.changed', 'the record is cut short or changed');
const words = (bytes) => new Uint32Array(bytes.slice().buffer);
const derived = (key, purpose) => blake2b(utf8(purpose), { key, dkLen: 32 });
function size64(size) {
  const out = new Uint8Array(8);
  new DataView(out.buffer).setBigUint64(0, BigInt(size), true);
  return out;
}

function* chunksOf(dataKey, blob) {
  const prefix = blob.slice(0, PREFIX_BYTES);
  const view = new DataView(prefix.buffer);
  const isKnown = blob.length > PREFIX_BYTES + HEADER_BYTES && text(blob.slice(0, 6)) === 'CTBLOB' && !view.getUint16(6);
  const chunkBytes = isKnown ? view.getUint32(8) : 0;
  if (!chunkBytes || chunkBytes > CHUNK_BYTES_MAX) throw new Trouble('record.format_unknown', 'no ciphertext of a record');
  const header = blob.slice(PREFIX_BYTES, PREFIX_BYTES + HEADER_BYTES);
  const subkey = new Uint32Array(8);
  const streamKey = words(derived(dataKey, 'CARETRACE/stream-key/1'));
  hchacha(words(utf8('expand 32-byte k')), streamKey, words(header.slice(0, 16)), subkey);
  const key = new Uint8Array(subkey.buffer);
  const nonce = join(Uint8Array.of(1, 0, 0, 0), header.slice(16));
  const counter = new DataView(nonce.buffer);
  let isEnded = false;
  for (let at = PREFIX_BYTES + HEADER_BYTES; at < blob.length || !isEnded; at += chunkBytes + OVERHEAD_BYTES) {
    const sealed = blob.subarray(at, at + chunkBytes + OVERHEAD_BYTES);
    if (isEnded || sealed.length < OVERHEAD_BYTES) throw changed();
    const cipher = sealed.subarray(1, -16);
    const block = ZEROS.slice();
    block[0] = sealed[0];
    const tagBlock = chacha20(key, nonce, block, undefined, 1);
    const tag = tagBlock[0];
    tagBlock[0] = sealed[0];
    // libsodium fills up in its own way: by the length of the ciphertext, where a block has gone before.
    const authenticated = join(prefix, ZEROS.slice(0, 4), tagBlock, cipher, ZEROS.slice(0, cipher.length & 15),
      size64(PREFIX_BYTES), size64(64 + cipher.length));
    const mac = poly1305(authenticated, chacha20(key, nonce, ZEROS, undefined, 0).slice(0, 32));
    if (!same(mac, sealed.subarray(-16))) throw changed();
    if (tag !== MESSAGE && tag !== FINAL) throw new Trouble('record.format_unknown', 'a chunk with another tag');
    yield chacha20(key, nonce, cipher, undefined, 2);
    for (let i = 0; i < 8; i += 1) nonce[4 + i] ^= mac[i];
    counter.setUint32(0, counter.getUint32(0, true) + 1, true);
    isEnded = tag === FINAL;
  }
}

/**
 * Return a blob's content, and two keys. Nothing comes out before all of it is authenticated and is what the ledger
 * commits to. `commitmentKey` compares the content with its commitment. It opens nothing, so it can be handed on with a
 * proof. `fileNameKey` opens the record's file name and date.
 */
export function openBlob(dataKey, blob, commitment) {
  const content = join(...chunksOf(dataKey, blob));
  const commitmentKey = derived(dataKey, 'CARETRACE/commitment-key/1');
  if (!same(blake2b(content, { key: commitmentKey, dkLen: 32 }), commitment)) {
    throw new Trouble('record.commitment_mismatch', 'the content is not the one that the ledger commits to');
  }
  return { content, commitmentKey, fileNameKey: derived(dataKey, 'CARETRACE/file-name-key/1') };
}
