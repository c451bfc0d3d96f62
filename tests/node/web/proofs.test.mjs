// What the page that checks proofs says of a file.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { drawn } from './document.mjs';

const web = new URL('../../../node/web/', import.meta.url);
const { loadWords } = await import(new URL('words/words.js', web));
const { show, whatWasDone } = await import(new URL('pages/verify.js', web));
await loadWords('en', true);

const fileOf = (content) => new Blob([typeof content === 'string' || content instanceof Uint8Array ? content : JSON.stringify(content)]);
const network = { sets: [] };

async function said(content, page = drawn(show({ network, names: {} }))) {
  const [field] = page.all('input');
  Object.defineProperty(field, 'files', { value: [fileOf(content)], configurable: true });
  await field.happens('change');
  return page.all('h2').map((heading) => heading.textContent);
}

test('a file that is no proof proves nothing, whatever it is', async () => {
  const observation = { fullUrl: 'urn:uuid:1', resource: { resourceType: 'Observation', status: 'final' } };
  for (const content of ['', 'a letter', { resourceType: 'Bundle' }, { resourceType: 'Bundle', entry: [observation] }, {
    resourceType: 'Bundle', entry: [{ fullUrl: 'urn:uuid:2', resource: { resourceType: 'Provenance' } }] }]) {
    assert.deepEqual(await said(content), ['This file proves nothing.'], JSON.stringify(content));
  }
});

test('a proof of a kind that the page does not know is not called worthless', async () => {
  const { pack } = await import(new URL('js/msgpack.js', web));
  for (const kind of ['erasure', 'state', 'product']) {
    assert.deepEqual(await said(pack([kind, 0])), ['This page cannot check this kind of file.']);
  }
});

test('whatever a receipt proves is said in words', () => {
  const { methods } = JSON.parse(readFileSync(`${process.env.SAMPLES}/samples.json`, 'utf8'));
  assert.deepEqual(methods.filter((method) => whatWasDone(method).includes(method)), []);
  assert.match(whatWasDone('record.teleport'), /of a newer kind.*record\.teleport/);
});
