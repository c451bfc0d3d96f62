// A patient's request, as the privacy officer reads it.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn } from './document.mjs';

process.env.TZ = 'UTC';
globalThis.location = { origin: 'http://localhost' };
document.documentElement.dataset.role = 'staff';
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
await loadWords('en', true);
await loadWordsOf('officer');
const { show } = await load('pages/staff/request.js');

const source = (record, format, sender = '') => ({ record, category: 'allergy', time: '2026-12-01T10:00:00Z', format, sender });
const REQUEST = {
  id: 'a'.repeat(32), kind: 'erasure', patient: { did: 'did:key:pia', name: 'Pia Weiss', numbers: [] }, author: 'did:key:pia', words: '', about: 'Latex',
  time: '2027-01-08T10:00:00Z', due: '2027-02-05T10:00:00Z', record: 'r-1', erasure: 'not-requested', outcome: null, sources: [source('r-1', 'hl7v2', 'ORBIS')],
};

/** The facts of the page, by their names. */
async function factsOf(changes) {
  globalThis.fetch = async () => Response.json({ requests: [{ ...REQUEST, ...changes }] });
  const page = drawn(await show({ me: { kind: 'staff' }, argument: `${REQUEST.id}-did:key:pia` }));
  return Object.fromEntries(page.all('dt').map((name) => [name.wording, name.nextElementSibling.wording]));
}

for (const [name, changes, due, state] of [
  ['waits for its review', {}, '15 January 2027', 'The patient can erase it from 15 January 2027, also if you decline.'],
  ['is declined', { outcome: 'declined', ended: REQUEST.time }, undefined, 'The patient can erase it from 15 January 2027, also if you decline.'],
  ['is agreed', { outcome: 'agreed', ended: REQUEST.time }, undefined, 'The patient can erase it now.'],
  ['is withdrawn', { outcome: 'withdrawn', ended: REQUEST.time }, undefined, 'Not erased.'],
  ['is done', { erasure: 'complete' }, '5 February 2027', 'Deleted'],
]) {
  test(`an erasure that ${name} has its true deadline and effect`, async () => {
    const facts = await factsOf(changes);
    assert.deepEqual([facts.Due, facts['In CareTrace']], [due, state]);
  });
}

test('the notices that an officer has sent about one case are one message for the patient', async () => {
  const { joinVerdicts } = await load('pages/messages.js');
  const notice = (sent, time, kind = 'unjustified') => ({ message: { kind, hospital: 'north', time: sent }, details: { time } });
  const joined = joinVerdicts([notice('May', '2'), notice('May', '1'), notice('June', '3'), notice('May', '4', 'recall'), notice('May', '5', 'recall')]);
  assert.deepEqual(joined.map(({ details }) => details.times ?? details.time), [['1', '2'], '3', '4', '5']);
});

test('records are named by title and source, and not by their ids', async () => {
  const facts = await factsOf({ kind: 'correction', sources: [...REQUEST.sources, source('r-2', 'c-cda')] });
  assert.match(facts.Record, /^Latex \(allergies\)HL7 v2 message · ORBIS · 1 December 2026$/);
  assert.match(facts['Also stated in'], /C-CDA document · 1 December 2026$/);
});

test('a correction without other records says which kinds are not compared', async () => {
  assert.match((await factsOf({ kind: 'correction' }))['Also stated in'], /For a report, letter, .* check whether other records repeat it/);
  assert.equal((await factsOf({ kind: 'erasure' }))['Also stated in'], undefined);
});
