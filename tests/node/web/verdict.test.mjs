// The counter's sentence says what the next scan does.
import assert from 'node:assert/strict';
import test from 'node:test';
import './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
await loadWords('en', true);
await loadWordsOf('pharmacy');
const { sentenceOf } = await load('pages/pharmacy/verdict.js');

test('an unverified pack says that a second scan dispenses it, unless it has no serial number', () => {
  assert.match(sentenceOf({}, { answer: 'not-covered', serial: '0042' }), /^Not verified.*scan it again to dispense/);
  assert.match(sentenceOf({}, { answer: 'not-covered' }), /^Not verified.*scan each pack, then press Enter/);
});
