// The nurse's entries without a patient, and the questions about them.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn } from './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
await loadWords('en', true);
await loadWordsOf('pharmacy');
const { unnamedList } = await load('pages/pharmacy/implant_list.js');

test('an entry without a name has the three corrections, and may be another patient\'s', async () => {
  const here = { me: { did: 'ana' }, names: { person: () => ({ name: 'Ana' }) } };
  const entry = { status: 'implanted', gtin: '1', lot: 'S1', serial: null, product: null, recorded: '2026-05-06T10:00:00Z', recorded_by: 'ana' };
  const asked = [];

  const list = drawn(unnamedList(here, { entries: [entry] }, (action) => asked.push(action)));
  for (const button of list.all('button')) await button.happens('click');

  assert.match(list.textContent, /without a name.*other patients.*Lot S1/s);
  assert.deepEqual(asked, ['wrong-patient', 'not-used', 'removed']);
});
