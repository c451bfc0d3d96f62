// Which records an exclusion names when a patient hides an entry or a letter.
import assert from 'node:assert/strict';
import test from 'node:test';
import './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
const { planForEntry, planForLetter } = await load('pages/hiding.js');
await loadWords('en', true);
await loadWordsOf('chart');

const record = (id, resource) => ({ record: id, versions: [id], hospital: 'North', resource });
const fact = (id, resourceType, source, more = {}) => record(id, {
  resourceType, code: { text: id }, meta: { source: `urn:caretrace:record:${source}`, tag: [{ system: 'urn:caretrace:derived', code: 'ccda' }] }, ...more,
});
const LETTER = record('letter', { resourceType: 'Composition' });
const LATEX = fact('latex', 'AllergyIntolerance', 'letter');

test('a letter takes its diagnoses, and leaves allergies, alerts, implants and medicines unless she selects them', () => {
  const { staying, choose } = planForLetter(LETTER, [
    LETTER, LATEX, fact('gout', 'Condition', 'letter'), fact('asthma', 'Condition', 'other'), fact('airway', 'Flag', 'letter', { status: 'active' }),
    fact('stent', 'Device', 'letter', { type: { text: 'stent' }, patient: { reference: 'Patient/1' } }),
    fact('lithium', 'MedicationStatement', 'letter', { status: 'active', medicationCodeableConcept: { text: 'lithium' } }),
  ]);

  assert.deepEqual(staying.map(({ title }) => title).sort(), ['airway', 'latex', 'lithium', 'stent']);
  assert.deepEqual(choose([]).hidden, ['gout']);
  assert.deepEqual(choose(staying.filter(({ title }) => title === 'lithium')).hidden, ['gout', 'lithium']);
});

test('a letter with only allergies is hidden itself, and spares those that it may restate', () => {
  const { choose } = planForLetter(LETTER, [LETTER, LATEX, fact('nuts', 'AllergyIntolerance', 'earlier')]);

  assert.deepEqual(choose([]), { hidden: ['letter'], spared: ['latex', 'nuts'] });
});

test('an allergy takes its repeats, but a result not the other values of its test', () => {
  const results = [1, 2].map((value) => fact(`sodium-${value}`, 'Observation', 'letter', { code: { text: 'Sodium' }, valueQuantity: { value } }));
  const records = [LATEX, record('again', LATEX.resource), ...results];

  assert.deepEqual([LATEX, results[0]].map((entry) => planForEntry(entry, records).choose([]).hidden), [['latex', 'again'], ['sodium-1']]);
});
