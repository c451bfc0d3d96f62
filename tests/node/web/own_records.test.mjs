// What a patient reads under Records without a tap, and behind each row.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { NOW, openChart } from './chart_page.mjs';

const { loadWordsOf } = await import('../../../node/web/words/words.js');
const { headOf, pageOf } = await import('../../../node/web/pages/records/pages.js');
await loadWordsOf('records');

const north = (content, record) => ({ hospital: 'North', content, record });

/** Open some records, and return a function that shows the page at an address. */
async function ownPages(records, { view: known, ...options } = {}) {
  const view = { address: '', query: '', ...known };
  const { chart, file, page } = await openChart(records, {
    ...options,
    drawPlain(contents, parts) {
      const shown = pageOf(contents, view, parts);
      return [headOf(shown), shown.body];
    },
  });
  file.here.me.did = file.patient;
  return (address, more) => {
    Object.assign(view, { address, ...more });
    chart.redraw();
    return page;
  };
}
const textsOf = (page, selector) => [...page.querySelectorAll(selector)].map((each) => each.textContent.replace(/\s+/g, ' ').trim());
const rowsOf = (page, group) => textsOf(page, `[data-group=${group}] li`);

const allergy = (text) => ({ resourceType: 'AllergyIntolerance', code: { text } });
const medicine = (text, more) => ({ resourceType: 'MedicationStatement', status: 'active', medicationCodeableConcept: { text }, ...more });
const letter = (text, date) => ({ resourceType: 'DocumentReference', status: 'current', type: { text }, date, content: [{ attachment: { contentType: 'text/plain', data: btoa(`${text}.`) } }] });
const result = (text, code, value, day, flag) => ({
  resourceType: 'Observation', status: 'final', code: { text, coding: [{ system: 'http://loinc.org', code }] }, effectiveDateTime: day,
  valueQuantity: { value, unit: 'mg/dL' }, interpretation: flag && [{ coding: [{ code: flag }] }],
});
const creatinine = (value, day, flag) => ({ ...result('Creatinine', '2160-0', value, day, flag), referenceRange: [{ low: { value: 0.6 }, high: { value: 1.1 } }] });
const HIP = { product: { name: 'Hip stem' }, lot: 'H1', hospital: 'North', implanted: '2024-03-12', recalled: true };

for (const [name, records, options, first] of [
  ['an allergy without a severity', [allergy('Latex')], {}, /^Allergies Latex 1$/],
  ['a critical result', [creatinine(9, '2026-12-20', 'HH')], {}, /^Test results Kidney test 1$/],
  ['a forbidden medicine', [medicine('Heparin', { resourceType: 'MedicationRequest', doNotPerform: true })], {}, /^Medicines Heparin: .*NOT/],
  ['a recalled medicine', [medicine('Metformin')], { recalls: [{ product: 'Metformin', lot: 'L7' }] }, /^Medicines Recalled: Metformin, batch L7/],
  ['a recalled implant', [], { view: { implants: { implants: [HIP], may_record: true } } }, /^Implants and devices Hip stem recalled: call North 1$/],
  ['implants that were not loaded', [], { view: { implants: null } }, /^Implants and devices .*could not be loaded/],
  ['a gap', [], { incomplete: [{ member: 'South', cause: 'unreachable', types: [] }] }, /^Allergies Incomplete: records are missing$/],
]) {
  test(`the first row of her health warns of ${name}`, async () => {
    const show = await ownPages([...records, letter('Note', '2020-01-01')].map((each) => north(each)), options);
    assert.match(rowsOf(show('summary'), 'sections')[0], first);
  });
}

test('a delegate who gets no notices is told beside her medicines that he sees no recalls', async (context) => {
  const { personWith } = await import('../../../node/web/js/keys.js');
  globalThis.location = { origin: 'http://localhost' };
  const son = await personWith('patient', { signing: new Uint8Array(32).fill(1), sealing: new Uint8Array(32).fill(2) });
  function drawPlain(contents, parts) {
    contents.file.here.names.patientName = () => 'Otto';
    return ['summary', 'medicines'].map((address) => pageOf(contents, { address, query: '' }, parts).body);
  }
  const { chart, file, page } = await openChart([north(medicine('Metformin'))], { drawPlain });
  file.here.me = son;

  for (const [withheld, count] of [[false, 0], [true, 2]]) {
    context.mock.method(globalThis, 'fetch', async () => Response.json({ messages: [], unanswered: [], withheld }));
    await chart.loadRecalls();

    assert.equal(page.textContent.split('Recalls are not shown to you').length - 1, count);
  }
});

test('whoever acts for her is told that each list may be incomplete, and gets no warning about implants alone', async () => {
  const { incompleteNote } = await import('../../../node/web/pages/records/for_another.js');
  const implants = { implants: [], may_record: true, withheld: true };
  function drawPlain(contents, parts) {
    contents.file.here.names.patientName = () => 'Otto';
    return pageOf(contents, { address: 'summary', query: '', implants }, parts).body;
  }
  const { chart, file, page } = await openChart([north(medicine('Metformin'))], { drawPlain });
  const here = Object.assign(file.here, { patient: file.patient });

  for (const [reader, activated, isForAnother] of [['son', [], true], [file.patient, [], false], ['account', [[file.patient, 'North']], false]]) {
    here.me.did = reader;
    here.names.activated = new Map(activated);
    chart.redraw();

    assert.equal(/^These lists may be incomplete/.test(incompleteNote(here).textContent), isForAnother);
    // A freeze withholds her own list of implants, and nothing else tells her so.
    assert.equal(/Implants.*may be incomplete/s.test(page.textContent), !isForAnother);
  }
});

test('an empty section has no row, except allergies and medicines, which do not say "none" of all her records', async () => {
  const show = await ownPages([north(letter('Note', '2020-01-01'))]);
  assert.deepEqual(rowsOf(show('summary'), 'sections'),
    ['Allergies None active in shared records', 'Medicines None active in shared records', 'Letters and notes 1']);
});

test('new is what was added this week, a day of results is one row, and they do not push out the letter', async () => {
  const records = [
    letter('Old letter', '2026-12-25'), letter('Discharge summary', '2026-12-01'), creatinine(1, '2026-12-22'),
    result('Urea', '3094-0', 9, '2026-12-23'), result('Calcium', '17861-6', 9, '2026-12-24'), result('Uric acid', '3084-1', 9, '2026-12-24'),
  ].map((each, place) => north(each, `r-${place}`));
  const added = new Map(records.map(({ record }, place) => [record, { time: new Date(NOW - (place ? 1 : 8) * 86_400_000).toISOString() }]));
  const show = await ownPages(records, { view: { newest: { records: added, sinceMs: 0 } } });

  assert.deepEqual(textsOf(show('summary'), '[data-group=new] strong'), ['Calcium and 1 more', 'Urea', 'Discharge summary', 'More from this week', 'Kidney test']);
  // Without the ledger's list, only their own dates are known.
  assert.equal(textsOf(show('summary', { newest: undefined }), '[data-group=new] strong')[0], 'Old letter');
});

test('a letter without a date that was added today comes before older letters', async () => {
  const newest = { records: new Map([['r-1', { time: new Date(NOW).toISOString() }]]), sinceMs: 0 };
  const show = await ownPages([north(letter('Dated', '2026-03-01'), 'r-0'), north(letter('Undated'), 'r-1')], { view: { newest } });

  assert.deepEqual(textsOf(show('notes'), 'li strong'), ['Undated', 'Dated']);
});

test('a medicine that a newer list lacks comes first, as a question with its reason', async () => {
  const omitted = { url: 'urn:caretrace:omitted', extension: [{ url: 'date', valueDateTime: '2026-12-17' }, { url: 'kind', valueCode: 'discharge' }] };
  const show = await ownPages([north(medicine('Apixaban')), north(medicine('Digoxin', { status: 'unknown', extension: [omitted] }))]);

  assert.equal(rowsOf(show('summary'), 'sections')[0], 'Medicines 1 more to ask about today 1');
  assert.match(textsOf(show('medicines'), 'section')[0], /^Ask your doctor or pharmacist today .* Digoxin Not on the discharge list .* Current in your records ?Apixaban/);
});

test('a result has its value, flag, trend, range and earlier values, at an address without its name', async () => {
  const show = await ownPages([creatinine(0.9, '2026-12-07'), creatinine(2.1, '2026-12-20', 'H'), creatinine(1.6, '2026-12-24', 'H')].map((each) => north(each)));
  const address = show('results').querySelector('.entry a').getAttribute('href');
  const page = show(address.replace('#records/', ''));

  assert.equal(address, '#records/result:r-2:0');
  assert.deepEqual(textsOf(page, 'h1, .result > p'), ['Kidney test', '1.6 mg/dL High', 'down from 2.1 (20 Dec 2026)', 'Reference range 0.6–1.1']);
  assert.deepEqual(textsOf(page, '.values-plot .number'), ['1.6', '2.1', '0.9']);
  assert.deepEqual(textsOf(page, '.rows li'), ['2.1 high North · 20 Dec', '0.9 North · 7 Dec']);
});

test('she finds a test by its lay name', async () => {
  const show = await ownPages([north(creatinine(1, '2026-12-22'))]);
  assert.match(textsOf(show('find', { query: 'kidney' }), '#matches li')[0], /^Kidney test \(Creatinine\)/);
});

test('each line of a hard chart has a row with all its warnings, and each result has a page', async () => {
  const bundle = JSON.parse(readFileSync(new URL('../../cases/hard_chart.json', import.meta.url), 'utf8'));
  const records = bundle.entry.slice(1).map(({ resource }) => north(resource));
  let contents;
  await openChart(records, { drawPlain(drawn) { contents = drawn; } });
  const show = await ownPages(records);

  for (const { id } of contents.summary.sections.filter((section) => section.id !== 'others')) {
    const rows = [id, ...id === 'results' ? ['questionnaires'] : []].flatMap((address) => textsOf(show(address), '.entry'));
    for (const { title, stressed } of contents.section(id).lines) {
      assert.ok(rows.some((row) => [title, ...stressed].every((text) => row.includes(text.replace(/\s+/g, ' ')))), `${title}: ${stressed}`);
    }
  }
  const links = [...show('results').querySelectorAll('.entry a')].map((link) => [link.getAttribute('href'), link.querySelector('strong').textContent]);
  assert.equal(new Set(links.map(([address]) => address)).size, links.length);
  for (const [address, title] of links) assert.deepEqual(textsOf(show(address.replace('#records/', '')), 'h1'), [title]);
});
