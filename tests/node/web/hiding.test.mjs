// Which records an exclusion names when a patient hides an entry or a letter.
import assert from 'node:assert/strict';
import test from 'node:test';
import './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
const { planForEntry, planForLetter } = await load('pages/hiding.js');
const { checkHidden } = await load('pages/hiding_job.js');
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

const listed = (id, category, custodian = 'north') => ({ record: id, category, custodian });
const exclusion = (records, more = {}) => ({
  kind: 'exclusion', status: 'active', provision: { practitioners: [], members: [], roles: [], care_teams: [], studies: [], period: {}, records, ...more },
});
const OF_ENTRY = { record: 'gout', known: ['gout'], hidden: ['gout'] };
const OF_LETTER = { record: 'letter', place: { chart: 'did:key:pia', custodian: 'north' }, known: ['letter', 'gout'], hidden: ['gout'] };
const HIDDEN = [exclusion(['gout'])];

for (const [name, job, added, consents, expected] of [
  ['is done if the list is the same', OF_LETTER, [], HIDDEN, null],
  ['asks again if the letter may have another fact', OF_LETTER, [listed('sodium', 'laboratory')], HIDDEN, 'repeat'],
  ['is done although another hospital has added a record', OF_LETTER, [listed('sodium', 'laboratory', 'south')], HIDDEN, null],
  ['asks again if the entry may have a repeat', OF_ENTRY, [listed('again', 'condition', 'south')], HIDDEN, 'repeat'],
  ['is done although a record of another kind was added', OF_ENTRY, [listed('sodium', 'laboratory')], HIDDEN, null],
  ['asks again if its exclusion was never sent', OF_ENTRY, [], [], 'repeat'],
  ['asks again if only one hospital is excluded', OF_ENTRY, [], [exclusion(['gout'], { members: ['south'] })], 'repeat'],
]) {
  test(`a hiding that was left for later ${name}`, async () => {
    const all = [listed('letter', 'note'), listed('gout', 'condition'), ...added];
    const kinds = [...new Set(all.map(({ category }) => category))].map((category) => ({ category }));
    globalThis.fetch = async (address) => {
      const { pathname, searchParams } = new URL(address, location.origin);
      const records = all.filter(({ category }) => category === searchParams.get('overview'));
      return Response.json({ '/v1/records': { kinds, records }, '/v1/records/gout': all[1], '/v1/consents': { consents, next: null } }[pathname]);
    };

    assert.equal(await checkHidden({ me: { kind: 'staff' }, patient: 'did:key:pia' }, job), expected);
  });
}
