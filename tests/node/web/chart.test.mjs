// What the summary and the lists say of an invented patient whose records are easy to get wrong.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { drawn } from './document.mjs';
import { chart } from '../../../node/web/pages/chart.js';
import { RecordFile, recordSections } from '../../../node/web/pages/record_list.js';
import { loadWords } from '../../../node/web/words/words.js';

await loadWords('en', true);
Date.now = () => Date.parse('2026-12-26T10:00:00Z');
const CATEGORIES = { Allergy: 'allergy', Medication: 'medication', Condition: 'condition', Observation: 'laboratory', Immunization: 'immunization' };
const categoryOf = ({ resourceType = '' }) => Object.entries(CATEGORIES).find(([start]) => resourceType.startsWith(start))?.[1] ?? 'document';

/** The page with these resources or texts open, and `unopened` more records of each category. */
async function pageOf(contents, unopened = 0) {
  const rows = contents.map((each, place) => ({ record: `r-${place}`, custodian: 'north', category: categoryOf(each), earlier: [] }));
  const kinds = [...new Set(rows.map(({ category }) => category))]
    .map((category) => ({ category, count: rows.filter((each) => each.category === category).length + unopened }));
  const opened = new Map(contents.map((each, place) => [`r-${place}`, { content: Buffer.from(typeof each === 'string' ? each : JSON.stringify(each)) }]));
  globalThis.fetch = async (address) => new Response(JSON.stringify({
    kinds, records: rows.filter(({ category }) => new RegExp(`overview=(summary|${category})`).test(address)),
  }));
  const names = { hospital: () => 'North', hospitals: () => 'North' };
  const file = new RecordFile({ me: { kind: 'staff', member: 'north' }, names, hospitals: { member: 'north' }, opened }, 'did:key:otto', null, { kinds });
  const { place, open } = chart(file);
  await open('summary');
  const lists = drawn(recordSections(file));
  for (const button of lists.all('.show')) await button.happens('click');
  const starting = (elements) => (title) => elements.find((each) => each.all('.record')[0]?.textContent.startsWith(title))?.textContent ?? '';
  return { summary: place, lists, line: starting(place.all('li')), row: starting(lists.all('tr')) };
}

const bundle = JSON.parse(readFileSync(new URL('../../cases/hard_chart.json', import.meta.url), 'utf8'));
const otto = await pageOf(bundle.entry.slice(1).map(({ resource }) => resource));
function bothSay(page, title, ...texts) {
  for (const shown of [page.line(title), page.row(title)]) for (const text of texts) assert.ok(shown.includes(text), `"${text}" is not in "${shown}"`);
}
const order = (more) => ({ resourceType: 'MedicationRequest', status: 'active', authoredOn: '2026-12-01', medicationCodeableConcept: { text: 'Digoxin' }, ...more });
const result = (more) => ({ resourceType: 'Observation', status: 'final', code: { text: 'Urea' }, effectiveDateTime: '2026-12-01', valueQuantity: { value: 5, unit: 'mmol/L' }, ...more });

test('each dose of warfarin has its days', () => {
  bothSay(otto, 'Warfarin', '5 mg, 1 × a day, on Monday, Wednesday, and Friday; 2.5 mg, 1 × a day, on Tuesday, Thursday, Saturday, and Sunday');
});

test('a tapered medicine has the dose of today first, with its end', () => {
  bothSay(otto, 'Prednisolone', '20 mg, 1 × a day, from 20 Dec 2026 until 31 Dec 2026; ended: 40 mg, 1 × a day, from 15 Dec 2026 until 19 Dec 2026');
});

test('a medicine that is taken as needed has its maximum', () => {
  bothSay(otto, 'Morphine 10 mg', '10 mg, 1 × every 4 hours, as needed, at most 40 mg a day');
});

test('a result keeps its note, and a prohibition its reason', () => {
  bothSay(otto, 'Heparin', 'must NOT be given', 'because of Heparin-induced thrombocytopenia');
  assert.doesNotMatch(otto.row('Heparin'), /dose not stated/);
  assert.match(otto.summary.textContent, /Danger Potassium: 6\.8 mmol\/L · critically high[^:]*Sample haemolysed, repeat/);
  assert.match(otto.lists.textContent, /PotassiumSample haemolysed, repeat.*?6\.8 mmol\/Lcritically high/);
});

test('an infusion of last week and an old blood group are in sight', () => {
  assert.match(otto.line('Pembrolizumab'), /last given 18 Dec 2026/);
  bothSay(otto, 'ABO', 'O Rh negative');
});

test('list and summary agree on what is proposed, on hold, preliminary or critical', () => {
  assert.match(otto.row('Apixaban'), /5 mg, 2 × a dayonly planned or proposed/);
  assert.match(otto.summary.textContent, /only planned or proposed: Apixaban/);
  assert.equal(otto.line('Apixaban'), '');
  bothSay(otto, 'Metformin', 'on hold');
  assert.match(otto.line('Hemoglobin'), /6\.9 g\/dL.*preliminary/);
  assert.match(otto.lists.textContent, /HemoglobinClottedcancelled.*Hemoglobin6\.9 g\/dLpreliminarylow/);
  bothSay(otto, 'Penicillin', 'Anaphylaxis (severe)', 'high risk');
});

test('each line and each row opens its whole record', () => {
  const lines = [...otto.summary.all('li'), ...otto.lists.all('tr').filter((each) => each.all('td').length)];
  for (const each of lines) each.all('.record')[0].happens('click');

  const dialogs = document.body.all('dialog');
  assert.equal(dialogs.filter(({ textContent }) => textContent.includes('resourceType')).length, lines.length);
  assert.equal(dialogs.filter(({ textContent }) => textContent.includes('dayOfWeekmonwedfri')).length, 2);
});

test('a range that is written as text is compared, unless it can be read in two ways', async () => {
  bothSay(otto, 'Sodium', '118 mmol/L', 'low', '135-145');
  const unsure = 'not compared with its range';
  const cases = {
    '5,5 – 7,1 mmol/l': 'low', '(1 to 4)': 'high', '< 5': 'high', '>=6': 'low', '-2 - 2': 'high', '0.100-0.400': 'high',
    '4.000-10.000': unsure, '10-50 mg/dL': unsure, '6-9 (fasting), 1-4 otherwise': unsure,
  };
  for (const [text, flag] of Object.entries(cases)) bothSay(await pageOf([result({ referenceRange: [{ text }] })]), 'Urea', flag);
  assert.match((await pageOf([result({ referenceRange: [{ text: '≤5' }] })])).summary.textContent, /in the usual range: Urea 5/);
});

test('a line names each element that may change its meaning and that the page does not know', async () => {
  const modifierExtension = [{ url: 'https://example.org/negated', valueBoolean: true }];
  const cases = [
    [order({ dosageInstruction: [{ text: 'one', pauseDays: 2 }] }), 'pauseDays (2)'], [order({ status: 'stopped', modifierExtension }), 'modifierExtension (negated)'],
    [order({ status: 'Paused' }), 'status (Paused)'], [order({ doNotPerform: 'true' }), 'doNotPerform (true)'], [order({ implicitRules: 'urn:x' }), 'implicitRules'],
    [order({ resourceType: 'MedicationStatement', taken: 'n' }), 'taken (n)'], [result({ focus: [{ display: 'fetus' }] }), 'focus'],
    [result({ valueQuantity: { value: 5, comparator: '~' } }), 'comparator (~)'], [result({ referenceRange: [{ modifierExtension }] }), 'modifierExtension'],
    [{ resourceType: 'AllergyIntolerance', code: { text: 'Latex' }, clinicalStatus: { text: 'gone' } }, 'clinicalStatus (gone)'],
    [{ resourceType: 'Condition', code: { text: 'Gout' }, abatementString: '2020', modifierExtension }, 'modifierExtension'],
    ['<Condition xmlns="http://hl7.org/fhir"><modifierExtension url="https://example.org/negated"/></Condition>', 'modifierExtension (negated)'],
  ];
  for (const [resource, name] of cases) bothSay(await pageOf([resource]), '', 'Check', `This page does not understand: ${name}`);
});

test('a usual result with a note or a status has its own line, and keeps its digits', async () => {
  bothSay(await pageOf([result({ note: [{ text: 'Wrong tube?' }] })]), 'Urea', 'Wrong tube?');
  bothSay(await pageOf([result({ status: 'corrected', valueQuantity: { value: 7.345 } })]), 'Urea', 'corrected', '7.345');
  assert.match((await pageOf([result({ status: 'cancelled' })])).row('Urea'), /5 mmol\/Lcancelled/);
});

test('a judgement counts if only the parts have values, or nothing has', async () => {
  const judged = (code, more) => result({ valueQuantity: undefined, interpretation: [{ coding: [{ code }] }], ...more });
  const component = [['8480-6', 180], ['8462-4', 99]].map(([code, value]) => ({ code: { coding: [{ code }] }, valueQuantity: { value } }));
  assert.match((await pageOf([judged('AA', { component })])).line('Blood pressure'), /^Danger Blood pressure: 180\/99 · critical/);
  bothSay(await pageOf([judged('POS')]), 'Urea', 'positive');
  assert.match((await pageOf([{ resourceType: 'DiagnosticReport', conclusion: 'Critical high' }])).line('Report'), /^Danger/);
});

test('of two results of one moment, neither hides the other', async () => {
  const { summary } = await pageOf(['E. coli', 'MRSA'].map((valueString) => result({ code: { text: 'Culture' }, valueQuantity: undefined, valueString })));
  assert.match(summary.textContent, /Culture: E\. coli.*Culture: MRSA/);
});

test('nothing is counted from a part of the records', async () => {
  const doses = ['2024', '2025'].flatMap((year) => [{ resourceType: 'Immunization', vaccineCode: { text: 'Influenza' }, occurrenceDateTime: year }, order({ authoredOn: year })]);
  const [whole, part] = [await pageOf(doses), await pageOf(doses, 6)];
  assert.match(whole.line('Influenza') + whole.row('Digoxin'), /2 doses.*Prescribed 2 times/);
  assert.match(part.line('Influenza') + part.row('Digoxin'), /^Influenza2025, North.*Prescribed more than once/);
});

const CDA = `<?xml version="1.0"?><!-- <x> --><ClinicalDocument xmlns="urn:hl7-org:v3"><title>Letter</title><effectiveTime value="202612011200"/>
  <component><structuredBody><component><section><code codeSystem="2.16.840.1.113883.6.1" code="48765-2"/><title>Allergien</title>
  <text><table><tr><td>Penicillin</td> <td>anaphylaxis</td></tr></table></text><entry><act><text>x</text></act></entry></section></component>
  <component><section><code code="10160-0"/><entry><substanceAdministration/></entry></section></component></structuredBody></component></ClinicalDocument>`;
const attached = (contentType, text) => ({ resourceType: 'DocumentReference', content: [{ attachment: { contentType, data: btoa(text) } }] });

test('the text of a CDA section stands in the section of its subject, marked as not summarised', async () => {
  for (const content of [CDA, CDA.replace(/<(\/?)(?=\w)/g, '<$1v3:'), attached('application/xml', CDA)]) {
    const { line, summary } = await pageOf([content]);
    assert.equal(line('Allergien'), 'Check Allergien, Letter · the text of a document, not summarisedPenicillin | anaphylaxis1 Dec 2026, North');
    assert.match(summary.textContent, /1 letter, scan or other document is not summarised.*Current medicinesCheck Letter · the text/);
  }
});

test('the summary counts the documents that it has not summarised, opened or not', async () => {
  assert.match((await pageOf(['%PDF-1.7', attached('application/pdf', '%PDF')], 3)).summary.textContent, /5 letters, scans or other documents are not summarised/);
  assert.doesNotMatch((await pageOf([order()])).summary.textContent, /not summarised/);
});

test('the resources in a Bundle of FHIR XML are shown, also as an attachment', async () => {
  const xml = `<Bundle xmlns="http://hl7.org/fhir"><entry><fullUrl value="urn:uuid:1"/><resource><Medication><code><text value="Warfarin"/></code></Medication></resource></entry>
    <entry><resource><MedicationStatement><status value="active"/><medicationReference><reference value="urn:uuid:1"/></medicationReference>
    <dosage><timing><repeat><dayOfWeek value="mon"/></repeat></timing><doseAndRate><doseQuantity><value value="2.5"/><unit value="mg"/></doseQuantity></doseAndRate></dosage>
    </MedicationStatement></resource></entry></Bundle>`;
  for (const content of [xml, attached('application/fhir+xml', xml)]) {
    const { line, lists } = await pageOf([content]);
    assert.match(line('Warfarin'), /Warfarin: 2\.5 mg, on Monday/);
    assert.match(lists.textContent, /Warfarin2\.5 mg, on Mondaycurrent/);
  }
});

test('a germ in a culture or a positive test is marked although the hospital has not judged it', async () => {
  const said = (text, valueString) => result({ code: { text }, valueQuantity: undefined, valueString });
  const page = await pageOf([said('Urine culture', 'No growth'), said('HIV 1 Ab', 'Reactive'), said('SARS-CoV-2 RNA', 'NOT DETECTED')]);

  assert.match(otto.line('Blood culture'), /^Check Blood culture: Staphylococcus aureus.*not judged/);
  assert.match(page.line('HIV 1 Ab'), /^Check HIV 1 Ab: Reactive/);
  assert.deepEqual([page.line('Urine culture'), page.line('SARS')], ['', '']);
});
