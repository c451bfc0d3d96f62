// What the pages say of records: nothing that their hospital has not said, and all that it has.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn } from './document.mjs';

const web = new URL('../../../node/web/', import.meta.url);
const load = (name) => import(new URL(name, web));
const { loadWords, loadWordsOf, number } = await load('words/words.js');
const { readable } = await load('js/fhir.js');
const { RecordFile, recordSections } = await load('pages/record_list.js');
const { measured } = await load('pages/summary/values.js');
await loadWords('en', true);
await loadWordsOf('chart');

const glucose = (value, moment, more = {}) => ({
  resourceType: 'Observation', status: 'final', code: { text: 'Glucose' }, effectiveDateTime: moment,
  valueQuantity: { value, unit: 'mmol/L' }, ...more,
});

/** The section of laboratory results after all of them were opened. */
async function opened(...resources) {
  const records = resources.map((_, i) => ({
    record: `r-${i}`, category: 'laboratory', custodian: 'north',
  }));
  const contents = resources.map((resource, i) => [`r-${i}`, { content: new TextEncoder().encode(JSON.stringify(resource)) }]);
  const here = { me: { kind: 'staff' }, names: { hospital: () => 'North', hospitals: () => 'North' }, opened: new Map(contents) };
  const kinds = [{ category: 'laboratory', count: records.length }];
  globalThis.fetch = async () => new Response(JSON.stringify({ kinds, records }));
  const page = drawn(recordSections(await RecordFile.of(here, 'did:key:pia', () => [])));
  await page.all('.show')[0].happens('click');
  return page;
}

for (const order of [[0, 1], [1, 0]]) {
  test(`the progress of two openings stays in sight until both have ended, in the order ${order}`, async () => {
    const me = { kind: 'staff', member: 'north' };
    const file = new RecordFile({ me, hospitals: me, opened: new Map() }, 'did:key:pia', ([{ mayEnd }]) => mayEnd.promise, { kinds: [] });
    const told = drawn([]);
    const records = ['allergy', 'laboratory'].map((category) => ({ record: `r-${category}`, category, mayEnd: Promise.withResolvers() }));
    const openings = records.map((each) => file.open([each], told));

    const bars = [];
    for (const place of order) {
      records[place].mayEnd.resolve([]);
      await openings[place];
      bars.push(told.all('progress').length);
    }

    assert.deepEqual(bars, [1, 0]);
  });
}

test('a number keeps every digit before its decimal sign', () => {
  assert.deepEqual([1_234_567, 12_345_678_901, 5.123456789, 0.5, -7].map(number), ['1,234,567', '12,345,678,901', '5.12346', '0.5', '-7']);
});

test('the newest value is the latest in time, in whichever zone each hospital writes', async () => {
  const page = await opened(glucose(5.1, '2026-05-01T08:00:00+02:00'), glucose(9.9, '2026-05-01T07:00:00Z'));
  assert.match(page.all('td')[0].textContent, /^9.9 /);
});

test('results have a heading for each day, the newest first', async () => {
  const page = await opened(
    glucose(5.1, '2026-05-01'), glucose(130, '2026-07-02', { code: { text: 'Sodium' } }), glucose(4, '2026-07-02', { code: { text: 'Potassium' } }));
  assert.deepEqual(page.all('tr').slice(1).map((row) => row.all('th')[0].textContent),
    ['2 Jul 2026', 'Potassium', 'Sodium', '1 May 2026', 'Glucose']);
});

test('a prescription that is only renewed is one row', async () => {
  const order = (authoredOn, text) => ({ resourceType: 'MedicationRequest', status: 'active', authoredOn, medicationCodeableConcept: { text: 'Ramipril' }, dosageInstruction: [{ text }] });
  const page = await opened(order('2024-01-01', '5 mg'), order('2025-01-01', '5 mg'), order('2026-01-01', '10 mg'));
  assert.deepEqual(page.all('tr').slice(1).map((row) => row.all('th')[0].textContent), ['Ramipril10 mgalso current (North): compare the doses', 'Ramipril5 mgalso current (North): compare the dosesPrescribed 2 times since 1 Jan 2024']);
});

test('what was entered by mistake is named as withdrawn, and is no value of anybody', async () => {
  const page = await opened(glucose(5.1, '2026-05-01'), glucose(55, '2026-05-02', { status: 'entered-in-error' }));
  assert.deepEqual(page.all('.value').map((value) => value.textContent), ['5.1 mmol/L']);
  assert.match(page.textContent, /withdrawn: it was entered by mistake/);
});

test('a diagnosis, an allergy or a medicine that is none is not shown as one', () => {
  const active = { coding: [{ code: 'active' }] };
  const verified = (code) => readable({
    resourceType: 'AllergyIntolerance', clinicalStatus: active, verificationStatus: { coding: [{ code }] },
  }).status;
  assert.deepEqual(['confirmed', 'refuted', 'unconfirmed', 'entered-in-error'].map(verified),
    ['active', 'refuted', 'unconfirmed', 'entered-in-error']);
  assert.equal(readable({ resourceType: 'MedicationRequest', status: 'active', doNotPerform: true }).status, 'do-not-perform');
});

test('a result is high or low only by a range that is certainly its own', async () => {
  const ranges = [{ low: { value: 13, unit: 'g/dL' }, appliesTo: [{ text: 'men' }] }, { low: { value: 12, unit: 'g/dL' }, appliesTo: [{ text: 'women' }] }];
  const haemoglobin = (value, referenceRange, more) => glucose(0, '2026', { valueQuantity: { value, unit: 'g/dL', ...more }, referenceRange });
  const marks = async (resource) => (await opened(resource)).all('.mark').map((mark) => mark.textContent);
  assert.deepEqual(await marks(haemoglobin(12.5, ranges)), []);
  assert.deepEqual(await marks(haemoglobin(12.5, ranges.slice(0, 1))), ['low']);
  assert.deepEqual(await marks(haemoglobin(12.5, [{ ...ranges[1], type: { coding: [{ code: 'normal' }] } }, { ...ranges[0], type: { coding: [{ code: 'treatment' }] } }])), []);
  assert.deepEqual(await marks(haemoglobin(10, ranges.slice(0, 1), { comparator: '>' })), []);
  assert.deepEqual(await marks(glucose(5, '2026', { interpretation: [{ coding: [{ code: 'N', display: 'Normal' }] }] })), []);
});

test('a report says its conclusion, and the results that lie in it', async () => {
  const report = { resourceType: 'DiagnosticReport', status: 'final', code: { text: 'Chest X-ray' }, effectiveDateTime: '2026-05-01' };
  const said = (more) => opened({ ...report, ...more }).then((page) => page.textContent);
  assert.match(await said({ conclusion: 'No fracture', result: [{ reference: '#a' }] }), /Chest X-ray.*No fracture/);
  assert.match(await said({ result: [{ reference: '#a' }], contained: [glucose(5.1, undefined)] }), /Glucose.*5.1 mmol\/L/);
  assert.match(await said({}), /Chest X-ray.*final/);
  assert.doesNotMatch(await said({ result: [{ reference: 'urn:caretrace:record:r-a' }] }), /Chest X-ray/);
});

test('a value that is missing is not zero', () => {
  const valueOf = (value) => measured(glucose(value, '2026'));
  assert.deepEqual([null, undefined, '', 'high'].map(valueOf), [null, null, null, { text: 'high mmol/L', unit: '' }]);
  assert.equal(valueOf(0).number, 0);
});
