// What the summary and the lists say of an invented patient whose records are easy to get wrong.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import { openChart } from './chart_page.mjs';
import { drawn } from './document.mjs';
import { ageWords } from '../../../node/web/pages/chart/banner.js';
import { entriesOf } from '../../../node/web/pages/summary/contents.js';
import { eventsOf, timelineOf } from '../../../node/web/pages/summary/events.js';
import { showRecords, wholeRecords } from '../../../node/web/pages/whole_record.js';

/** The page with these resources or texts open, and `unopened` more records of each category. */
async function pageOf(contents, unopened = 0, options = {}) {
  const { chart, page } = await openChart(contents.map((content) => ({ hospital: 'North', content })), { unopened, ...options });
  const lists = drawn(chart.place.all('[data-kind]'));
  for (const button of lists.all('.show')) await button.happens('click');
  const starting = (elements) => (title, section) => elements.filter((each) => !section || each.closest(`[data-section=${section}]`))
    .find((each) => each.all('.record')[0]?.textContent.startsWith(title))?.wording ?? '';
  return { summary: page, lists, line: starting([...chart.place.all('.entry'), ...chart.warnings.all('.entry')]), row: starting(lists.all('tr')) };
}

const bundle = JSON.parse(readFileSync(new URL('../../cases/hard_chart.json', import.meta.url), 'utf8'));
const otto = await pageOf(bundle.entry.slice(1).map(({ resource }) => resource));
function bothSay(page, title, ...texts) {
  for (const shown of [page.line(title), page.row(title)]) for (const text of texts) assert.ok(shown.includes(text), `"${text}" is not in "${shown}"`);
}
const order = (more) => ({ resourceType: 'MedicationRequest', status: 'active', authoredOn: '2026-12-01', medicationCodeableConcept: { text: 'Digoxin' }, ...more });
const result = (more) => ({ resourceType: 'Observation', status: 'final', code: { text: 'Urea' }, effectiveDateTime: '2026-12-01', valueQuantity: { value: 5, unit: 'mmol/L' }, ...more });

test('each dose of warfarin has its days', () => {
  bothSay(otto, 'Warfarin', '5 mg, once daily, on Monday, Wednesday, and Friday; 2.5 mg, once daily, on Tuesday, Thursday, Saturday, and Sunday');
});

test('a tapered medicine has the dose of today first, with its end', () => {
  bothSay(otto, 'Prednisolone', '20 mg, once daily, from 20 Dec 2026 until 31 Dec 2026; ended: 40 mg, once daily, from 15 Dec 2026 until 19 Dec 2026');
});

test('a medicine that is taken as needed has its maximum', () => {
  bothSay(otto, 'Morphine 10 mg', '10 mg, every 4 hours, as needed, at most 40 mg a day');
});

test('a result keeps its note, and a prohibition its reason', () => {
  bothSay(otto, 'Heparin', 'must NOT be given', 'because of Heparin-induced thrombocytopenia');
  assert.doesNotMatch(otto.row('Heparin'), /dose not stated/);
  assert.match(otto.line('Potassium', 'results'), /Danger Potassium 6\.8 mmol\/L critically high 3\.5–5\.1 24 Dec 2026, \d+:\d\d North Sample haemolysed, repeat/);
  assert.match(otto.lists.textContent, /PotassiumSample haemolysed, repeat.*?6\.8 mmol\/Lcritically high/);
});

test('an infusion of last week and an old blood group are in sight', () => {
  assert.match(otto.line('Pembrolizumab'), /18 Dec 2026 North given/);
  bothSay(otto, 'ABO', 'O Rh negative');
});

test('list and summary agree on what is proposed, on hold, preliminary or critical', () => {
  assert.match(otto.row('Apixaban'), /5 mg, twice dailyonly planned or proposed/);
  assert.match(otto.summary.all('[data-group=planned] .entry')[0].wording, /^Apixaban.*only planned or proposed/);
  bothSay(otto, 'Metformin', 'on hold');
  assert.match(otto.line('Hemoglobin'), /6\.9 g\/dL.*preliminary/);
  assert.match(otto.lists.textContent, /HemoglobinClottedcancelled.*Hemoglobin6\.9 g\/dLpreliminarylow/);
  bothSay(otto, 'Penicillin', 'Anaphylaxis (severe)', 'high risk');
});

test('each line and each row opens its whole record', async () => {
  const lines = [...otto.summary.all('.entry'), ...otto.lists.all('tr').filter((each) => each.all('td').length)];
  for (const each of lines) each.all('.record')[0].happens('click');

  const dialogs = document.body.all('dialog');
  for (const dialog of dialogs) await dialog.all('details')[0].happens('toggle');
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
  assert.match((await pageOf([result({ referenceRange: [{ text: '≤5' }] })])).summary.all('[data-group=usual]')[0].wording, /In the reference range \(1\).* Urea 5/);
});

test('results form one trend however their unit is spelled, but not across units', async () => {
  const code = { coding: [{ system: 'http://loinc.org', code: '98979-8' }] };
  const summaryOf = async (earlier, later) => (await pageOf([
    result({ code, effectiveDateTime: '2026-11-01', valueQuantity: { value: 25, unit: earlier } }),
    result({ code, valueQuantity: { value: 17, unit: later } }),
  ])).summary.wording;
  const same = [
    ['mL/min/1.73m2', 'mL/min/{1.73_m2}'], ['ml/min/1,73 m²', 'mL/min/1.73 m^2'], ['mg/dl', 'mg/dL'], ['umol/l', 'µmol/L'],
    ['K/uL', '10*3/uL'], ['x10^9/l', '10*9/L'], ['mm Hg', 'mm[Hg]'], ['meq/L', 'mEq/L'], ['mcg/L', 'ug/L'],
  ];
  const different = [['mL/min', 'mL/min/1.73m2'], ['mU/L', 'MU/L'], ['g/l', 'G/l'], ['mg/l', 'mg/dL']];
  for (const [earlier, later] of same) assert.match(await summaryOf(earlier, later), /down from 25/, earlier);
  for (const [earlier, later] of different) assert.doesNotMatch(await summaryOf(earlier, later), /down from 25/, earlier);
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
  assert.match((await pageOf([judged('AA', { component })])).line('Urea'), /^Danger Urea 180\/99 critical/);
  bothSay(await pageOf([judged('POS')]), 'Urea', 'positive');
  assert.match((await pageOf([{ resourceType: 'DiagnosticReport', conclusion: 'Critical high' }])).line('Report'), /^Danger/);
});

test('of two results of one moment, neither hides the other', async () => {
  const { summary } = await pageOf(['E. coli', 'MRSA'].map((valueString) => result({ code: { text: 'Culture' }, valueQuantity: undefined, valueString })));
  assert.match(summary.wording, /Culture E\. coli.*Culture MRSA/);
});

test('nothing is counted from a part of the records', async () => {
  const doses = ['2024', '2025'].flatMap((year) => [{ resourceType: 'Immunization', vaccineCode: { text: 'Influenza' }, occurrenceDateTime: year }, order({ authoredOn: year })]);
  const [whole, part] = [await pageOf(doses), await pageOf(doses, 6)];
  assert.match(whole.line('Influenza') + whole.row('Digoxin'), /2 doses.*Prescribed 2 times/);
  assert.match(part.line('Influenza') + part.row('Digoxin'), /^Influenza · 2025Digoxin.*Prescribed more than once/);
});

const CDA = `<?xml version="1.0"?><!-- <x> --><ClinicalDocument xmlns="urn:hl7-org:v3"><title>Letter</title><effectiveTime value="202612011200"/>
  <component><structuredBody><component><section><code codeSystem="2.16.840.1.113883.6.1" code="48765-2"/><title>Allergien</title>
  <text><table><tr><td>Penicillin</td> <td>anaphylaxis</td></tr></table></text><entry><act><text>x</text></act></entry></section></component>
  <component><section><code code="10160-0"/><entry><substanceAdministration/></entry></section></component></structuredBody></component></ClinicalDocument>`;
const attached = (contentType, text) => ({ resourceType: 'DocumentReference', content: [{ attachment: { contentType, data: btoa(text) } }] });

test('the text of a CDA section stands in the section of its subject, marked as not summarised', async () => {
  for (const content of [CDA, CDA.replace(/<(\/?)(?=\w)/g, '<$1v3:').replace('xmlns=', 'xmlns:v3='), attached('application/xml', CDA)]) {
    const { line, summary } = await pageOf([content]);
    assert.equal(line('Allergien'), 'Check Allergien, Letter · the text of a document, not summarised · 1 Dec 2026Penicillin anaphylaxis');
    assert.match(summary.textContent, /MedicinesCheck Letter · the text.*may say more than this summary/);
  }
});

test('the summary says that documents may say more, and counts those that are not loaded', async () => {
  assert.match((await pageOf(['%PDF-1.7', attached('application/pdf', '%PDF')], 3)).summary.textContent, /may say more than this summary.*Show 3 more/);
  assert.doesNotMatch((await pageOf([order()])).summary.textContent, /may say more/);
});

test('the resources in a Bundle of FHIR XML are shown, also as an attachment', async () => {
  const xml = `<Bundle xmlns="http://hl7.org/fhir"><entry><fullUrl value="urn:uuid:1"/><resource><Medication><code><text value="Warfarin"/></code></Medication></resource></entry>
    <entry><resource><MedicationStatement><status value="active"/><medicationReference><reference value="urn:uuid:1"/></medicationReference>
    <dosage><timing><repeat><dayOfWeek value="mon"/></repeat></timing><doseAndRate><doseQuantity><value value="2.5"/><unit value="mg"/></doseQuantity></doseAndRate></dosage>
    </MedicationStatement></resource></entry></Bundle>`;
  for (const content of [xml, attached('application/fhir+xml', xml)]) {
    const { line, lists } = await pageOf([content]);
    assert.match(line('Warfarin'), /Warfarin 2\.5 mg, on Monday/);
    assert.match(lists.textContent, /Warfarin2\.5 mg, on Mondaycurrent/);
  }
});

test('a germ in a culture or a positive test is marked although the hospital has not judged it', async () => {
  const said = (text, valueString) => result({ code: { text }, valueQuantity: undefined, valueString });
  const page = await pageOf([said('Urine culture', 'No growth'), said('HIV 1 Ab', 'Reactive'), said('SARS-CoV-2 RNA', 'NOT DETECTED')]);

  assert.match(otto.line('Blood culture'), /^Check Blood culture Staphylococcus aureus.*not judged/);
  assert.match(page.line('HIV 1 Ab'), /^Check HIV 1 Ab Reactive/);
  assert.deepEqual(page.summary.all('.entry:not([data-mark]) .amount').map((each) => each.wording), ['NOT DETECTED', 'No growth']);
});

test('units and micrograms of a dose are written in full', async () => {
  bothSay(otto, 'Insulin glargine', '24 units, once daily');
  bothSay(otto, 'Levothyroxine 100', '100 micrograms, once daily');
  const cases = { '[iU]': 'international units', 'I.E.': 'international units', 'µg/kg': 'micrograms/kg', MCG: 'micrograms', 'U/h': 'units/h', mg: 'mg', uL: 'uL', Ugurol: 'Ugurol' };
  for (const [unit, text] of Object.entries(cases)) {
    bothSay(await pageOf([order({ dosageInstruction: [{ doseAndRate: [{ doseQuantity: { value: 2, unit } }] }] })]), 'Digoxin', `2 ${text}`);
  }
});

test('a second current order of a substance has its own dose and notes', async () => {
  assert.match(otto.line('Morphine 30 mg'), /release tablet 30 mg, twice daily.*also current: Morphine 10 mg/);
  const page = await pageOf([order({ dosageInstruction: [{ text: 'one' }] }), order({ authoredOn: '2026-11-30', dosageInstruction: [{ text: 'two' }], note: [{ text: 'at night' }] })]);
  assert.match(page.summary.wording, /Digoxin one.*Digoxin two 30 Nov 2026 North at night also current \(North\): compare the doses/);
});

const tagsOf = (page, section) => page.summary.all(`.warnings [data-section=${section}] li`).map((each) => each.textContent);

test('the banner has allergies, alerts, forbidden medicines and the blood group', async () => {
  assert.deepEqual(['allergies', 'alerts', 'bloodGroup'].map((section) => tagsOf(otto, section)), [
    ['Danger Penicillin: Anaphylaxis (severe) · high risk', 'Latex'],
    ['Danger MRSA carrier: isolate', 'Danger Heparin · must NOT be given'], ['ABO and Rh group: O Rh negative · 1 May 2012 · North'],
  ]);
  const noResuscitation = { resourceType: 'Condition', code: { text: 'Do not resuscitate', coding: [{ code: 'Z66' }] } };
  assert.deepEqual(tagsOf(await pageOf([noResuscitation]), 'alerts'), ['Danger Do not resuscitate: date not stated']);
});

test('of two different blood groups, the banner says both', async () => {
  const group = (valueString, effectiveDateTime) => result({ code: { text: 'Blood group' }, valueQuantity: undefined, valueString, effectiveDateTime });
  assert.deepEqual(tagsOf(await pageOf([group('A+', '2012'), group('O-', '2020')]), 'bloodGroup'),
    ['Check Blood group: O- · another result differs · 2020 · North', 'Check Blood group: A+ · another result differs · 2012 · North']);
});

test('an age is exact on both sides of a birthday, and is not guessed from a year', () => {
  const ages = ['1955-12-26', '1955-12-27', '2025-01-01', '2026-12-25', '2026-10-27', '1955', '2027-01-01', ''].map((born) => ageWords(born, new Date(2026, 11, 26)));
  assert.deepEqual(ages, ['71 years', '70 years', '23 months', '1 day', '60 days', '', '', '']);
});

const plotOf = (page, title) => page.summary.all('.entry').find((each) => each.all('.record')[0].textContent === title).all('.sparkline')[0];
const placesOf = (plot) => {
  const [top, height] = ['y', 'height'].map((name) => Number(plot.all('rect')[0].getAttribute(name)));
  return plot.all('circle').map((dot) => Number(dot.getAttribute('cy'))).map((y) => (y < top ? 'above' : y > top + height ? 'below' : 'within'));
};

test('a small plot has each value where it stands to the usual range, and no range is invented', () => {
  assert.deepEqual(['Potassium', 'Sodium', 'Troponin T'].map((title) => placesOf(plotOf(otto, title))), [['within', 'above'], ['below'], ['within', 'above']]);
  assert.equal(plotOf(otto, 'INR'), undefined);
});

test('values of different units never share a plot, nor a value and the range of another unit', async () => {
  assert.deepEqual(placesOf(plotOf(otto, 'Creatinine')), ['above']);
  await plotOf(otto, 'Creatinine').happens('click');
  const plots = document.body.all('dialog').at(-1).all('.history section');
  assert.deepEqual(plots.map((each) => [each.all('h3')[0], ...each.all('td strong')].map(({ textContent }) => textContent)),
    [['Creatinine, mg/dL', '3.4 mg/dL'], ['Creatinine, µmol/L', '150 µmol/L']]);
  assert.equal(plotOf(await pageOf([result({ referenceRange: [{ high: { value: 50, unit: 'mg/dL' } }] })]), 'Urea'), undefined);
});

/** What a search finds, and what it says of its limits. */
function searched(page, query) {
  const [field] = page.summary.all('input');
  field.value = query;
  field.happens('input');
  return { found: page.summary.all('[id=matches] li').map((each) => each.textContent), told: page.summary.all('[role=status]')[0].textContent };
}

test('a search finds all its words in any spelling, also in letters, and says what it could not search', async () => {
  const letter = attached('text/plain', 'Dear colleague,\nMr M\xfcller had a rash after Amoxicillin.');
  const refuted = { resourceType: 'AllergyIntolerance', code: { text: 'Amoxicillin' }, verificationStatus: { coding: [{ code: 'refuted' }] } };
  const page = await pageOf([letter, refuted, attached('application/pdf', '%PDF'), result({ valueQuantity: { value: 6.8 } })], 2);

  assert.match(searched(page, 'AMOXI').found.join('|'), /^Amoxicillin · ruled out[^|]*\|[^|]*had a rash after Amoxicillin\.$/);
  assert.deepEqual(['mueller rash', 'muller', '6,8', 'rash urea', '(', 'resourceType'].map((query) => searched(page, query).found.length), [1, 1, 1, 0, 0, 0]);
  assert.match(searched(page, 'nothing').told, /No match.*6 older records were not searched.*cannot read 1 file/s);
});

const filed = (name, content, type = '') => ({ hospital: 'North', content, details: { name, type, date: '2026-12-22' } });

test('a search does not quote a withdrawn letter', async () => {
  const letter = (status, text) => ({ hospital: 'North', content: {
    resourceType: 'DocumentReference', status, content: [{ attachment: { contentType: 'text/plain', data: btoa(text) } }],
  } });
  const { chart } = await openChart([letter('entered-in-error', 'Digoxin 0.25 mg'), letter('current', 'Digoxin 0.125 mg')]);
  assert.deepEqual(searched({ summary: chart.place }, 'digoxin').found.map((each) => each.match(/[\d.]+ mg/)[0]), ['0.125 mg']);
});

test('a search finds a file by its name, and calls it so', async () => {
  const { page } = await openChart([filed('Discharge letter.txt', 'Please check the potassium.'), filed('Echo report.pdf', '%PDF-1.4')]);

  assert.match(searched({ summary: page }, 'discharge').found.join('|'), /^Discharge letter\.txt · 22 Dec 2026 · North$/);
  assert.match(searched({ summary: page }, 'echo report').found.join('|'), /^Echo report\.pdf/);
  assert.match(searched({ summary: page }, 'potassium').found.join('|'), /^Discharge letter\.txt.*Please check/);
});

test('a saved record has the extension of its content or media type, and never one that runs', async (context) => {
  const saved = [];
  context.mock.method(document.defaultView.HTMLAnchorElement.prototype, 'click', function click() { saved.push(this.download); });
  context.mock.method(globalThis, 'setTimeout', () => 0); // It would keep the download's address, and so this process, for a minute.
  const pressSave = (place) => place.all('button').find((each) => each.textContent.startsWith('Save')).click();
  const word = 'application/vnd.openxmlformats-officedocument.wordprocessingml.document';
  const cases = [
    [filed('Echo report', '%PDF-1.4'), 'r-0.pdf'],
    [filed('Letter.docx', 'PK\x03\x04', word), 'r-0.docx'],
    [filed('Letter.doc', '\x00\x01'), 'r-0.doc'],
    [filed('Wound', '\x00\x01', 'image/heic'), 'r-0.heic'],
    [filed('Letter.bat', 'Dear colleague'), 'r-0.txt'],
    [filed('Letter.html', '<script></script>', 'text/html'), 'r-0.txt'],
  ];
  for (const [record, name] of cases) {
    const { chart, file } = await openChart([record]);
    const lists = drawn(chart.place.all('[data-kind]'));
    await lists.all('.show')[0].happens('click');
    pressSave(lists);
    showRecords(file, '', ['r-0']);
    pressSave(document.body.lastElementChild.all('.letter-actions')[0]);
    assert.deepEqual(saved.splice(0), [name, name]);
  }
  const { file } = await openChart([{ hospital: 'North', content: result({}) }]);
  pressSave(drawn(wholeRecords(file, ['r-0'])));
  assert.deepEqual(saved, ['r-0.json']);
});

test('a section that shows a letter says which other kind the consent does not cover', async () => {
  const { summary } = await pageOf(['Dear colleague'], 0, { scope: ['document'] });
  assert.match(summary.all('[data-section=notes]')[0].wording, /Visits and notes: Not covered by the consent.*Dear colleague/);
});

test('a section says so if the consents cover it in only some of the matched charts', async () => {
  const { summary } = await pageOf([order({})], 0, { scope: ['laboratory'], widestScope: ['laboratory', 'medication'] });
  assert.match(summary.all('[data-section=medicines]')[0].wording, /Covered by a consent in only some of the charts.*Digoxin/);
  assert.match(summary.textContent, /Implants and devicesNot covered by the consent/);
});

test('a search counts closed questionnaires apart from older records, and opens them only on request', async () => {
  const score = result({ code: { text: 'Braden scale' } });
  const { page, file } = await openChart([{ hospital: 'North', content: score, paperwork: true }], { unopened: 2 });
  const { opened } = file.here;
  const held = new Map(opened);
  opened.clear();
  file.paperwork.set('laboratory', 1);
  file.open = async (records) => records.forEach(({ record }) => opened.set(record, held.get(record)));
  file.onChange();
  const search = () => searched({ summary: page }, 'braden');

  assert.match(search().told, /2 older records were not searched. 1 score, questionnaire or bill was not searched/);
  await page.all('[id=matches] .older')[0].happens('click');
  assert.equal(search().found.length, 0);
  await page.all('[id=search-all]')[0].happens('click');
  assert.match(search().found[0], /^Braden scale/);
});

test('an unknown status is said of a stay, but not of an outpatient visit', async () => {
  for (const [code, isSaid] of [['AMB', false], ['IMP', true]]) {
    const resource = { resourceType: 'Encounter', status: 'unknown', class: { code }, type: [{ text: 'Dialysis' }], period: { start: '2026-12-01' } };
    const [event] = eventsOf(entriesOf([{ record: 'r', hospital: 'North', resource }], '2026-12-26'));
    const [match] = searched(await pageOf([resource]), 'dialysis').found;
    assert.deepEqual([event.notes, match].map((each) => each.includes('status unknown')), [isSaid, isSaid]);
  }
});

test('the timeline has a lane for each hospital, and leaves out only what never happened', () => {
  const stay = (period, more) => ({ resourceType: 'Encounter', status: 'finished', class: { code: 'IMP' }, period, ...more });
  const operation = (performedDateTime, status = 'completed') => ({ resourceType: 'Procedure', status, code: { text: 'Appendectomy' }, performedDateTime });
  const records = [
    ['North', stay({ start: '2016-12-26', end: '2021-12-26' })], ['North', operation('2018')], ['North', operation('2019', 'not-done')], ['North', operation('soon')],
    ['South', stay({ start: '2026-12-01' }, { status: 'in-progress' })], ['South', stay({ start: '2020' }, { status: 'entered-in-error' })],
    ['South', { resourceType: 'DocumentReference', status: 'current', description: 'Discharge letter', date: '2022-01-05' }],
  ].map(([hospital, resource], place) => ({ record: `r-${place}`, hospital, resource }));
  const events = eventsOf(entriesOf(records, '2026-12-26'));
  const lanesOf = (years) => timelineOf(events, '2026-12-26', years).lanes
    .map(({ hospital, marks }) => [hospital, ...marks.map(({ event, from, to }) => `${event.kind} ${Math.round(from)}-${Math.round(to)}`)]);

  assert.deepEqual(lanesOf(Infinity), [['North', 'operation 12-12', 'stay 2-50'], ['South', 'stay 97-98', 'letter 50-50']]);
  assert.deepEqual(lanesOf(1), [['South', 'stay 91-98']]);
  assert.deepEqual([events.length, events.at(-1).title, events.at(-1).start], [5, 'Appendectomy', '']);
});

const range = (low, high, more) => ({ low: { value: low }, high: { value: high }, ...more });
const typed = (code) => ({ type: { coding: [{ code }] } });

test('a result is compared with a therapeutic range, and with several ranges if they agree', async () => {
  for (const [referenceRange, ...texts] of [
    [[range(1, 2, typed('therapeutic'))], 'high', '1–2 (therapeutic)'],
    [[range(1, 2, { type: { text: 'Normal range' } })], 'high'],
    [[range(6, 9, { appliesTo: [{ text: 'men' }] }), range(7, 9, { appliesTo: [{ text: 'women' }] })], 'low', '6–9 men or 7–9 women'],
    [[range(4, 9), range(7, 9)], 'not compared with its range'],
    [[range(4, 9, typed('toxic'))], 'not compared with its range', '4–9 (toxic)'],
    [[{ low: { value: 4, code: 'mg/dL' }, high: { value: 9, code: 'mg/dL' } }], 'not compared with its range', '4–9 mg/dL'],
  ]) bothSay(await pageOf([result({ referenceRange })]), 'Urea', ...texts);
});

test('a result that nobody has judged does not look usual', async () => {
  const { summary } = await pageOf([result({ interpretation: [{ coding: [] }] })]);
  assert.doesNotMatch(summary.textContent, /in the reference range/i);
  assert.match(otto.line('INR'), /7\.9 none given/);
});

test('a result names a newer one in another unit, and the time of an earlier one of its day', () => {
  assert.match(otto.summary.wording, /150 µmol\/L high 60–110 .{0,30} newer: 3\.4 mg\/dL/);
  assert.match(otto.line('Troponin'), /up from <0\.004 \(24 Dec 2026, \d+:\d\d\)/);
});

test('an allergy names each substance of its reactions, and what happened', async () => {
  const reaction = [{ substance: { text: 'Amoxicillin' }, description: 'collapsed' }, { substance: { text: 'Cefuroxime' } }];
  for (const [code, title] of [[{ text: 'Antibiotics' }, 'Antibiotics (Amoxicillin, Cefuroxime)'], [undefined, 'Amoxicillin, Cefuroxime']]) {
    bothSay(await pageOf([{ resourceType: 'AllergyIntolerance', code, reaction }]), title, 'collapsed');
  }
});

test('the list says that "no known allergy" is contradicted', () => {
  assert.match(otto.row('No known allergy'), /other records name allergies/);
});

test('the banner does not say "none" about a kind of records that the reader may not read', async () => {
  const { summary } = await pageOf([result({})], 0, { scope: ['laboratory'] });
  assert.match(summary.textContent, /AlertsNot covered by the consent.*Implants and devicesNot covered by the consent/);
  assert.doesNotMatch(summary.textContent, /Blood group/);
});

test('the alerts name a hospital that copies none, in a plain note', async () => {
  const read = '2026-12-01T10:00:00Z';
  const copies = [{ member: 'North', as_of: { Condition: read } }, { member: 'South', as_of: { Condition: read, Flag: read } }];
  const { summary } = await pageOf([order()], 0, { copies });
  const notes = summary.all('[data-section=alerts]')[0].all('.note').map(({ textContent }) => textContent);
  assert.deepEqual(notes, ['None in shared records', 'Alerts of North are not included', 'Advance directives of North and South may be missing']);

  Object.assign(copies[1].as_of, { Consent: read, ServiceRequest: read });
  assert.match((await pageOf([order()], 0, { copies })).summary.wording, /Alerts and advance directives of North are not included/);
});

test("a record that was withdrawn as another patient's leaves no gap", async () => {
  const own = [order(), 'A letter'].map((content) => ({ hospital: 'North', content }));
  const misfiled = own.map((each) => ({ ...each, hospital: 'East' }));
  async function textOf(records) {
    const { page } = await openChart(records, { silent: 'East', refusal: 'record.misfiled' });
    for (const button of page.all('.show')) await button.happens('click');
    return page.textContent;
  }

  assert.equal(await textOf([...own, ...misfiled]), await textOf(own));
});

const changedTo = (status) => order({
  status, authoredOn: '2026-01-05', extension: [{ url: 'urn:caretrace:status-changed', extension: [{ url: 'date', valueDateTime: '2026-12-01' }] }],
});

test("a stay's changes omit neither a medicine without a start nor a hold", async () => {
  const stay = { resourceType: 'Encounter', status: 'finished', class: { code: 'IMP' }, period: { start: '2026-11-30', end: '2026-12-03' } };
  const started = order({ medicationCodeableConcept: { text: 'Oxycodone' }, dosageInstruction: [{ timing: { repeat: { boundsPeriod: { start: '2026-12-01' } } } }] });
  const changesOf = async (...orders) => [...(await pageOf([stay, ...orders])).summary.querySelectorAll('[data-change] :is(dt, strong)')].map((each) => each.textContent);

  assert.deepEqual(await changesOf(order(), started), ['New', 'Oxycodone', 'New or continued', 'Digoxin']);
  assert.deepEqual(await changesOf(order()), []);
  assert.deepEqual(await changesOf({ ...started, status: 'on-hold' }), ['On hold', 'Oxycodone']);
  assert.deepEqual(await changesOf(order({ authoredOn: '2026-01-05' }), order({ status: 'on-hold' })), ['On hold', 'Digoxin']);
  assert.deepEqual(await changesOf(order({ authoredOn: '2026-01-05', status: 'on-hold' })), []);
  assert.deepEqual(await changesOf(changedTo('on-hold')), ['On hold', 'Digoxin']);
});

test('a stopped medicine is not called ordered on the day of its stop', async () => {
  assert.match((await pageOf([changedTo('stopped')])).summary.textContent, /ordered (5 )?Jan/);
});
