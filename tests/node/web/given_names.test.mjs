// The names that patients give to their carers, in a browser that several people use.
import assert from 'node:assert/strict';
import test from 'node:test';
import './older_nodejs.mjs';
import { random } from '../../../node/web/js/bytes.js';
import { loadGivenNames, saveGivenName } from '../../../node/web/js/given_names.js';
import { personWith } from '../../../node/web/js/keys.js';

Object.defineProperty(globalThis, 'localStorage', { value: Object.create({ setItem(id, value) { this[id] = value; } }) });
const newPatient = () => personWith('patient', { signing: random(32), sealing: random(32) });

test('a name comes back for the key that gave it, and the storage shows neither of them', async () => {
  const [rosa, otto] = [await newPatient(), await newPatient()];

  await saveGivenName(rosa, 'did:key:eva', 'Eva');
  await saveGivenName(otto, 'did:key:tim', 'Tim');
  await saveGivenName(rosa, 'did:key:uma', 'Uma');
  await saveGivenName(otto, 'did:key:tim', '');

  assert.deepEqual([...(await loadGivenNames(rosa)).values()], ['Eva', 'Uma']);
  assert.equal((await loadGivenNames(otto)).size, 0);
  assert.doesNotMatch(JSON.stringify(localStorage), /Eva|did:key/);
});
