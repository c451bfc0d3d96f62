// The JavaScript of the pages against the golden vectors, and against samples that the Python code has just made.
// `test_javascript_of_the_pages.py` runs this file and says where both lie.
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import test from 'node:test';

const { VECTORS, SAMPLES } = process.env;
const web = new URL('../../../node/web/', import.meta.url);
const load = (name) => import(new URL(name, web));
const bytesOf = (name) => new Uint8Array(readFileSync(`${VECTORS}/${name}`));
const json = (name) => JSON.parse(readFileSync(`${VECTORS}/${name}.json`, 'utf8'));
const samples = JSON.parse(readFileSync(`${SAMPLES}/samples.json`, 'utf8'));

const { digitsOf, encodeDid, fromDigits, hex, join, parseDid, rawId, same, sha256, typedId, unhex, utf8 } = await load('js/bytes.js');
const { pack, unpack } = await load('js/msgpack.js');
const receipts = await load('js/receipt.js');
const { newPerson, openKeyFile, personWith, sign } = await load('js/keys.js');
const { codeForDesk, readCode } = await load('js/newcomer.js');
const { openSeal, openWords, sealWords } = await load('js/seals.js');
const { openBlob } = await load('js/blobs.js');
const { argon2id } = await load('vendor/noble-hashes/argon2.js');

const genesis = () => receipts.readGenesis(readFileSync(`${VECTORS}/genesis.json`, 'utf8'));
const keys = json('keys');
const personOf = (name, kind) => personWith(kind, {
  signing: unhex(keys.signing.find((key) => key.name === name).seed),
  sealing: unhex(keys.sealing.find((key) => key.name === `${name}/sealing`).secret),
});

/** A value as the vectors show it: bytes as 0x and digits; JSON has no large integers, so both lose the same digits. */
function shown(value) {
  if (Array.isArray(value)) return value.map(shown);
  if (typeof value === 'bigint') return Number(value);
  return value instanceof Uint8Array ? `0x${hex(value)}` : value;
}

test('identifiers and DIDs are written and read as the vectors say, and nothing else is read', () => {
  const { typed, typed_refused: refused, dids, dids_refused: didsRefused } = json('identifiers');
  for (const { letter, id, text } of typed) {
    assert.equal(typedId(letter, unhex(id)), text);
    assert.equal(hex(rawId(letter, text)), id);
  }
  for (const { letter, why, text } of refused) assert.throws(() => rawId(letter, text), { code: 'id.malformed' }, why);
  for (const { key, text } of dids) {
    assert.equal(encodeDid(unhex(key)), text);
    assert.equal(hex(parseDid(text)), key);
  }
  for (const { why, text } of didsRefused) assert.throws(() => parseDid(text), { code: 'did.malformed' }, why);
});

test('transactions are encoded, named and signed byte by byte as in the vectors', async () => {
  for (const { name, fields, body, id, envelope, signatures } of json('transactions')) {
    const packed = unhex(body);
    assert.deepEqual(shown(unpack(packed)), Object.values(fields), name);
    assert.equal(hex(pack(unpack(packed))), body, name);
    assert.equal(hex(await sha256(join(utf8('CARETRACE/txid/1'), packed))), id, name);
    assert.equal(hex(pack([packed, signatures.map(unhex)])), envelope, name);
    assert.deepEqual(unpack(unhex(envelope)), [packed, signatures.map(unhex)], name);
  }
  const anna = await personOf('patient anna', 'patient');
  const own = json('transactions').find(({ fields: { signers } }) => signers.join() === `0x${hex(anna.signingPublic)}`);
  assert.equal(hex(await sign(anna, unhex(own.preimage))), own.signatures[0]);
});

test('bytes that are not the one encoding of a value are refused', () => {
  const ofEncoding = /as (u?int|float)|in (8|16|32) bits|fits 32 bits|UTF-8|overlong|surrogate|envelope twice|missing|declared|nested|never/;
  const wrong = json('malformed').filter(({ why, form }) => form === 'envelope' && ofEncoding.test(why));
  assert.ok(wrong.length > 25);
  for (const { why, bytes } of wrong) {
    assert.throws(() => unpack(unpack(unhex(bytes))[0]), { code: 'bytes.malformed' }, why);
  }
});

test('signatures are good by the rule of the chain, also under crafted keys', async () => {
  for (const { why, public: key, message, signature, valid } of json('signatures').signatures) {
    assert.equal(await receipts.isSigned(unhex(key), unhex(message), unhex(signature)), valid, why);
  }
});

test('paths lead to the roots of the vectors', async () => {
  for (const { size, root, paths } of json('trees')) {
    for (const [index, path] of paths.entries()) {
      const leaf = await receipts.leafOf(unhex(samples.leaves[index]));
      assert.equal(hex(await receipts.climb(leaf, index, size, path.map(unhex))), root, `${index} of ${size}`);
    }
  }
});

test('a receipt proves what the specification says it proves', async () => {
  const network = await genesis();
  const done = await receipts.verifyReceipt(bytesOf('receipt.bin'), network);
  assert.equal(done.transaction, '198253907d417b65f8f26997df481028b30f9f04f4eca10577e480585cf8e204');
  assert.deepEqual([done.method, done.code, done.quorum], ['access.request', 'ok', 3]);
  assert.deepEqual(done.signedBy, ['north', 'south', 'west']);
  assert.notEqual((await receipts.verifyReceipt(bytesOf('receipt-refused.bin'), network)).code, 'ok');
});

test('a receipt with a byte changed proves nothing', async () => {
  const [network, receipt] = [await genesis(), bytesOf('receipt.bin')];
  for (let at = 0; at < receipt.length; at += 7) {
    const changed = receipt.slice();
    changed[at] ^= 1;
    await assert.rejects(receipts.verifyReceipt(changed, network), { code: /^receipt\./ }, `byte ${at}`);
  }
});

test('later validators are believed as far as the chain of epochs proves them', async () => {
  const [network, { digests }] = [await genesis(), json('epochs')];
  await receipts.followEpochs(network, bytesOf('epochs.bin'));
  assert.deepEqual(network.sets.map((set) => hex(set.digest)), digests);
  await receipts.followEpochs(network, bytesOf('recovery.bin'));
  assert.equal(hex(network.sets.at(-1).digest), 'c2390f9464cfdbe14802b24b6e46d41732b408f471d91eb698111520d8a87908');
  for (const name of ['epochs.bin', 'recovery.bin']) {
    const changed = bytesOf(name);
    changed[changed.length - 9] ^= 1;
    await assert.rejects(receipts.followEpochs(await genesis(), changed), { code: 'receipt.invalid' }, name);
  }
});

test('a receipt above the last block of a reopened epoch is dropped', async () => {
  const [network, receipt] = [await genesis(), bytesOf('receipt.bin')];
  await receipts.followEpochs(network, bytesOf('recovery.bin'));
  assert.ok(network.sets.at(-2).lastHeight > 0);
  const { height } = await receipts.verifyReceipt(receipt, network);
  network.sets[0].lastHeight = height;
  await receipts.verifyReceipt(receipt, network);
  network.sets[0].lastHeight = height - 1;
  await assert.rejects(receipts.verifyReceipt(receipt, network), { code: 'receipt.dropped' });
});

test('records open that Python sealed, and changed ones do not', () => {
  for (const { why, key, blob, commitment, content } of samples.blobs) {
    const open = (bytes) => openBlob(unhex(key), bytes, unhex(commitment)).content;
    assert.ok(same(open(unhex(blob)), unhex(content)), why);
    assert.throws(() => open(unhex(blob).slice(0, -1)), { code: 'record.changed' }, why);
    const changed = unhex(blob);
    changed[changed.length - 1] ^= 1;
    assert.throws(() => open(changed), { code: 'record.changed' }, why);
  }
});

test('keys and words open that Python sealed, and the other way round', async () => {
  const [berg, network] = [await personOf('physician berg', 'practitioner'), await genesis()];
  const { sealed, info, plain, words, patient, said } = samples.seals;
  assert.equal(hex(await openSeal(berg, unhex(sealed), unhex(info))), plain);
  assert.equal(await openWords(berg, network, unhex(patient), berg.inception, unhex(words)), said);
  await assert.rejects(openSeal(berg, unhex(sealed), unhex(`${info}00`)), { code: 'seal.invalid' });
  // A page shows all else although somebody sealed what cannot be opened.
  assert.equal(await openWords(berg, network, unhex(patient), berg.inception, new Uint8Array(560)), null);
  const [[, again]] = await sealWords(network, unhex(patient), berg.inception, [berg.sealingPublic], said);
  writeFileSync(`${SAMPLES}/words`, hex(again));
});

test('the key files of the command line open, with their passphrase only', async () => {
  const { sealed, open, did, passphrase, other } = samples.keyfiles;
  const right = utf8(passphrase);
  // The work takes seconds; any other key is as wrong as that of another passphrase.
  const derive = (secret, salt, t, bytes) =>
    (same(secret, right) ? argon2id(secret, salt, { t, m: bytes / 1024, p: 1, dkLen: 32 }) : new Uint8Array(32));
  assert.equal((await openKeyFile(sealed, passphrase, derive)).did, did);
  assert.equal((await openKeyFile(open, '', derive)).did, did);
  await assert.rejects(openKeyFile(sealed, 'another one', derive), { code: 'passphrase.wrong' });
  await assert.rejects(openKeyFile(sealed, '', derive), { code: 'passphrase.needed' });
  await assert.rejects(openKeyFile(open.replace('"patient"', '"practitioner"'), '', derive), { code: 'keyfile.damaged' });
  await assert.rejects(openKeyFile(other, '', derive), { code: 'keyfile.no_person' });
  await assert.rejects(openKeyFile('<html>', '', derive), { code: 'keyfile.none' });
});

test('a key file that is made here opens here, and for Python', async () => {
  const { passphrase } = samples.keyfiles;
  const derived = {};
  const derive = (secret, salt, t, bytes) =>
    (derived[[hex(secret), hex(salt), t, bytes]] ??= argon2id(secret, salt, { t, m: bytes / 1024, p: 1, dkLen: 32 })).slice();
  const { me, file } = await newPerson('patient', passphrase, null, derive);
  assert.equal((await openKeyFile(file, passphrase, derive)).did, me.did);
  // As a printed code holds it.
  assert.equal((await openKeyFile(JSON.stringify(JSON.parse(file)), passphrase, derive)).did, me.did);
  assert.equal(me.signing.extractable, false);
  writeFileSync(`${SAMPLES}/made.key`, file, { mode: 0o600 });
  writeFileSync(`${SAMPLES}/made.did`, me.did);
});

test('digits stand for bytes, however a scanner or somebody sends them', () => {
  const bytes = Uint8Array.of(0, 0, 255, 1);
  const digits = digitsOf(bytes);
  assert.deepEqual(fromDigits(digits), bytes);
  assert.deepEqual(fromDigits(`]Q1${digits.slice(0, 5)} ${digits.slice(5)}\r\n`), bytes);
  for (const wrong of ['', '12', 'did:key:z6Mk', '9'.repeat(100_000)]) {
    assert.throws(() => fromDigits(wrong), { code: 'code.malformed' });
  }
});

test('the code of a newcomer is read by the hospital that it was made for, and by no other', async () => {
  const [anna, network] = [await personOf('patient anna', 'patient'), await genesis()];
  const [north, south] = ['north', 'south'].map((member, i) => ({ member, serviceKey: new Uint8Array(32).fill(i) }));
  const { code } = await codeForDesk(anna, network, north);
  const { did, body, signatures } = await readCode(code, network, north);
  assert.equal(did, anna.did);
  const [, , , , payer, signers, method, args] = unpack(body);
  assert.deepEqual([payer, method, args], ['north', 'identity.register_patient', [anna.sealingPublic]]);
  assert.deepEqual(signers, [anna.signingPublic, north.serviceKey]);
  assert.equal(signatures.length, 1);
  await assert.rejects(readCode(code, network, south), { code: 'code.other_hospital' });
  await assert.rejects(readCode(code.slice(0, -3), network, north), { code: 'code.malformed' });
});

test('who has lost a key shows a code for new ones, whose file names the DID of the old one', async () => {
  const [anna, network] = [await personOf('patient anna', 'patient'), await genesis()];
  const derive = () => new Uint8Array(32);
  const { me, file } = await newPerson('patient', 'four words of hers', anna.inception, derive);
  assert.equal(me.did, anna.did);
  assert.equal((await openKeyFile(file, 'four words of hers', derive)).did, anna.did);
  const north = { member: 'north', serviceKey: new Uint8Array(32) };
  const { code } = await codeForDesk(me, network, north);
  const { did, isNew, body } = await readCode(code, network, north);
  assert.deepEqual([did, isNew], [anna.did, false]);
  assert.deepEqual(unpack(body).slice(6), ['identity.finish_recovery', [anna.inception, me.sealingPublic]]);
});

test('a Bundle proves each record that it holds, and none that was changed', async () => {
  const { bundleOf, checkBundle } = await load('js/bundle.js');
  const { blake2b } = await load('vendor/noble-hashes/blake2.js');
  const [key, id, receipt] = [new Uint8Array(32).fill(7), new Uint8Array(32).fill(9), Uint8Array.of(1, 2, 3)];
  const content = utf8('{ "resourceType": "Observation",  "status": "final" }');
  const registered = { id, transaction: hex(id), method: 'record.register', code: 'ok', timeMs: 0, receipt,
    arguments: [0, 0, 0, 0, blake2b(content, { key, dkLen: 32 })] };
  const record = typedId('r', await sha256(join(id, new Uint8Array(4))));
  const bundle = bundleOf('did:key:z6Mk', [{ record, content, registered, commitmentKey: key, hospital: 'North' }]);
  const verify = async (bytes) => { assert.deepEqual(bytes, receipt); return registered; };
  const copy = () => JSON.parse(JSON.stringify(bundle));
  assert.deepEqual(await checkBundle(copy(), verify), [record]);
  const refused = { code: 'record.commitment_mismatch' };
  const changed = copy();
  changed.entry[1].resource.status = 'amended';
  await assert.rejects(checkBundle(changed, verify), refused);
  for (const fullUrl of [`${bundle.entry[1].fullUrl}x`, 'urn:uuid:1', undefined]) {
    const added = copy();
    added.entry.push({ ...added.entry[1], fullUrl });
    await assert.rejects(checkBundle(added, verify), refused, fullUrl);
  }
  const twice = copy();
  twice.entry.unshift({ ...twice.entry[1], resource: { resourceType: 'Observation', status: 'amended' } });
  await assert.rejects(checkBundle(twice, verify), refused);
  const [padded, sourced] = [copy(), copy()];
  padded.entry[0].resource.deceasedBoolean = true;
  sourced.entry.at(-1).resource.entity.push({ what: { reference: 'urn:uuid:1' } });
  sourced.entry.push({ fullUrl: 'urn:uuid:1', resource: { resourceType: 'Observation', data: '' } });
  for (const forged of [padded, sourced]) await assert.rejects(checkBundle(forged, verify), refused);
  assert.deepEqual(await checkBundle({ ...copy(), entry: copy().entry.slice(1) }, verify), [record], 'a file of 0.6.0 has no Patient');
  const ofOthers = { resourceType: 'Bundle', entry: [{ fullUrl: 'urn:uuid:1', resource: { resourceType: 'Observation' } }] };
  await assert.rejects(checkBundle(ofOthers, verify), refused);
});

test('records that were registered together share one receipt in their Bundle', async () => {
  const { bundleOf } = await load('js/bundle.js');
  const registered = { transaction: 'ab', timeMs: 0, receipt: Uint8Array.of(1) };
  const one = { content: utf8('{"resourceType": "Observation"}'), registered, commitmentKey: new Uint8Array(32), hospital: 'North' };
  const urls = bundleOf('did:key:z6Mk', [{ ...one, record: 'r-a' }, { ...one, record: 'r-b' }]).entry.map(({ fullUrl }) => fullUrl);
  assert.equal(urls.length, 2 * 4, 'the Patient, three entries for each record, and one receipt');
  assert.equal(new Set(urls).size, urls.length);
});
