// The page "Activity" with a look of the desk. tests/node/servers/gateway/test_staff_access_events.py gives the node's list.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { drawn } from './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const [{ Names }, { show }, { loadWords, loadWordsOf }] = await Promise.all(['pages/names.js', 'pages/seen.js', 'words/words.js'].map(load));
const listed = JSON.parse(readFileSync(0, 'utf8'));
const answers = { '/v1/looks': listed, '/v1/status': { protocol: { version: 2 }, time_ms: 0 }, '/v1/cases': { cases: [] } };
globalThis.fetch = async (address) => {
  const found = answers[address.split('?')[0]];
  return new Response(JSON.stringify(found ?? { code: 'http.not_found' }), { status: found ? 200 : 404 });
};

for (const [language, expected] of [['en', /desk.*Eva Lang looked you up.*name and patient number/], ['de', /Empfang.*Eva Lang hat für.*Name und Patientennummer/]]) {
  await loadWords(language);
  await loadWordsOf('home');
  const me = { kind: 'staff', did: 'did:key:delegate' };
  const page = drawn(await show({ me, names: new Names(me, []), hospitals: { member: 'south' }, patient: listed.patients[0], offers: () => false }));
  const card = page.all('article').find(({ dataset }) => dataset.came === 'office');
  await card.all('details')[0].happens('toggle');
  assert.match(card.wording, expected);
}
