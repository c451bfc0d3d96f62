// What the chart shows of documents, and of what is known beside the records: specimens, disputes and recalls.
import assert from 'node:assert/strict';
import test from 'node:test';
import { openChart, sightOf } from './chart_page.mjs';
import { drawn } from './document.mjs';
import { withPhoneLinks } from '../../../node/web/pages/contacts.js';
import { isSafetyCritical } from '../../../node/web/pages/summary/summary.js';

const pageOf = async (records, options) => (await openChart(records.map((each) => ({ hospital: 'North', ...each })), options)).page;
const entriesIn = (page, id) => sightOf(page).entries.filter(({ section }) => section === id).map(({ text }) => text);
const letterOf = async (content) => {
  (await pageOf([{ content }])).all('[data-section=notes] .record')[0].click();
  return document.body.lastElementChild;
};
const cda = (body) => `<ClinicalDocument xmlns="urn:hl7-org:v3"><title>Letter</title><component>${body}</component></ClinicalDocument>`;
const withSection = (code, text) => cda(`<structuredBody><component><section><code code="${code}"/><text>${text}</text></section></component></structuredBody>`);
const inHtml = (text) => ({ resourceType: 'DocumentReference', content: [{ attachment: { contentType: 'text/html', data: btoa(text) } }] });
const LATEX = { resourceType: 'AllergyIntolerance', code: { text: 'Latex' } };
const METFORMIN = { resourceType: 'MedicationRequest', status: 'active', authoredOn: '2020-01-01', medicationCodeableConcept: { text: 'Metformin 500 mg' } };

test('each cell of a table stays under its heading, in CDA, FHIR and HTML', async () => {
  const table = '<table><tr><th>Drug</th><th>Morning</th><th>Noon</th><th>Night</th></tr><tr><td>Insulin</td><td colspan="2"/><td>24 units</td></tr></table>';
  const composition = { resourceType: 'Composition', section: [{ text: { div: `<div xmlns="http://www.w3.org/1999/xhtml">${table}</div>` } }] };
  for (const content of [withSection('10160-0', table), composition, inHtml(table.replaceAll('</td>', '&nbsp;'))]) {
    const [, row] = (await letterOf(content)).all('.narrative tr');
    assert.deepEqual([...row.cells].map((cell) => [cell.wording, cell.colSpan]), [['Insulin', 1], ['', 2], ['24 units', 1]]);
  }
});

test('no element or attribute of a letter enters the page', async () => {
  const page = await letterOf(inHtml('<script>run()</script><img src=x onerror=run()><table onclick=run()><tr><td><a href="javascript:run()">Dose'));
  assert.match(page.all('.narrative')[0].wording, /^Dose$/);
  assert.doesNotMatch(page.innerHTML, /run\(|<img/);
});

test('the result in a document or message is in sight, until it has become a record', async () => {
  for (const content of [withSection('30954-2', 'Potassium 6.8'), 'MSH|^~\\&|LAB\rPID|1\rOBX|1|NM|K^Potassium||6.8|mmol/L||HH']) {
    assert.match(entriesIn(await pageOf([{ content }]), 'results').join(), /Potassium.*6\.8/);
    assert.equal(entriesIn(await pageOf([{ content, unconverted: ['Observation'] }]), 'results').length, 1);
    assert.deepEqual(entriesIn(await pageOf([{ content, unconverted: [] }]), 'results'), []);
  }
});

test('a dispensed or administered dose that did not become a record is among the medicines', async () => {
  for (const [segment, type] of [['RXD|1', 'MedicationDispense'], ['RXA|0|1||', 'MedicationAdministration']]) {
    const page = await pageOf([{ content: `MSH|^~\\&|PHARMACY\rPID|1\r${segment}|^Warfarin`, unconverted: [type] }]);
    assert.match(entriesIn(page, 'medicines').join(), /Warfarin/);
  }
});

test('a scanned letter offers its PDF', async () => {
  const content = cda(`<nonXMLBody><text mediaType="application/pdf" representation="B64">\n${btoa('%PDF-1.3')}\n</text></nonXMLBody>`);
  assert.match(entriesIn(await pageOf([{ content }]), 'notes')[0], /^Letter.*Open PDF$/);
});

test('software is no implant, and a denial is no allergy', async () => {
  const contents = [{ resourceType: 'Device', type: { text: 'Software' } }, { ...LATEX, code: { text: 'No Known Allergies (Other Types)' } }];
  const page = await pageOf(contents.map((content) => ({ content })));
  assert.deepEqual([entriesIn(page, 'devices'), entriesIn(page, 'allergies')], [[], ['No Known Allergies (Other Types) · North, date not stated']]);
});

test('the note of a specimen stands beside the value', async () => {
  const result = { resourceType: 'Observation', code: { text: 'Potassium' }, valueQuantity: { value: 6.8 }, specimen: { reference: 'Specimen/s' } };
  const page = await pageOf([{ content: result }, { content: { resourceType: 'Specimen', id: 's', note: [{ text: 'Haemolysed' }] } }]);
  assert.match(entriesIn(page, 'results')[0], /6\.8.*Haemolysed/);
});

test('a clinician sees the recalls of all matched charts, each once', async () => {
  const { chart, file, page } = await openChart([{ hospital: 'North', content: METFORMIN }]);
  const valsartan = { product: 'Valsartan', lot: 'B2' };
  file.overview.charts = ['north', 'south'];
  globalThis.fetch = async (address) =>
    Response.json({ recalls: String(address).endsWith('south') ? [valsartan, { product: 'Metformin', lot: 'B1' }] : [valsartan], unanswered: [] });

  await chart.loadRecalls();

  assert.match(entriesIn(page, 'medicines')[0], /Recalled: Metformin, batch B1/);
  assert.equal(sightOf(page).text.match(/Recalled: Valsartan/g).length, 1);
});

test('a disputed entry and a recalled medicine are marked, and so is a recall without a prescription', async () => {
  const recalls = [{ product: 'METFORMIN 500 mg', lot: 'B1', reasons: ['impurity'] }, { product: 'Valsartan', lot: 'B2' }];
  const page = await pageOf([{ content: LATEX, dispute: 'open' }, { content: METFORMIN }], { recalls });
  assert.deepEqual(entriesIn(page, 'allergies'), ['Check Latex · Disputed by patient']);
  assert.match(entriesIn(page, 'medicines')[0], /Recalled: METFORMIN 500 mg, batch B1\. Reason: it may contain too much of an impurity\./);
  assert.match(sightOf(page).text, /Recalled: Valsartan, batch B2/);
});

test('old prescriptions, letters and older records get no colour, and a cut list says how much it lacks', async () => {
  const page = await pageOf([METFORMIN, inHtml('Well'), { resourceType: 'Immunization' }].map((content) => ({ content })), { unopened: 27 });
  assert.deepEqual(page.all('.lack, .mark, .alarm, .stressed'), []);
  assert.equal(page.all('[data-section=immunisations] .older')[0].wording, 'Show 27 more');
  assert.match(sightOf(page, 'print').text, /27 more records are not included/);
});

test('current allergies, alerts and implants are critical for safety, and other records are not', () => {
  const critical = [LATEX, { resourceType: 'Flag', status: 'active' }, { resourceType: 'Device', patient: {} }, { resourceType: 'Condition', code: { text: 'Penicillin allergy' } }];
  const others = [METFORMIN, { ...LATEX, clinicalStatus: 'resolved' }, { resourceType: 'Flag', status: 'inactive' }];
  assert.deepEqual([...critical, ...others].filter((resource) => isSafetyCritical({ record: 'r', hospital: 'North', resource }, '2026-12-26')), critical);
});

test('a telephone number is dialled however it is written', () => {
  const links = drawn(withPhoneLinks('+44 (0)20 7946 0000, (555) 010-0100 ext. 12, or desk1234567@example.org')).all('a');
  assert.deepEqual(links.map(({ href }) => href), ['tel:+442079460000', 'tel:5550100100']);
});

test('an attachment is shown if the browser can do that, and is otherwise saved under its record and its type', async (context) => {
  const followed = [];
  context.mock.method(document.defaultView.HTMLAnchorElement.prototype, 'click', function click() { followed.push(this.download || this.target); });
  context.mock.method(globalThis, 'setTimeout', () => 0); // It would keep the file's address, and so this process, for a minute.
  const cases = [
    ['%PDF-1.4', 'application/pdf', '_blank', 'r-0.pdf'],
    ['{\\rtf1 Dear', 'application/rtf', 'r-0.rtf', 'r-0.rtf'],
    ['<script>\0</script>', 'image/svg+xml', 'r-0', 'r-0'],
  ];
  for (const [file, contentType, inSummary, inList] of cases) {
    const content = { resourceType: 'DocumentReference', content: [{ attachment: { title: 'Ada Berg.html', contentType, data: btoa(file) } }] };
    const { chart, page } = await openChart([{ hospital: 'North', content }]);
    page.all('.attachment')[0].click();
    const lists = drawn(chart.place.all('[data-kind]'));
    await lists.all('.show')[0].happens('click');
    lists.all('button').find((each) => each.textContent.startsWith('Save')).click();
    assert.deepEqual(followed.splice(0), [inSummary, inList]);
  }
});
