// A letter opens in one view, whatever its format.
import assert from 'node:assert/strict';
import test from 'node:test';
import { openChart, sightOf } from './chart_page.mjs';
import { showRecords } from '../../../node/web/pages/whole_record.js';

async function open(content, listed = {}) {
  const { file } = await openChart([{ hospital: 'North', content, ...listed }]);
  showRecords(file, 'A record', ['r-0']);
  return document.body.lastElementChild;
}
const wordings = (letter, selector) => letter.all(selector).map(({ wording }) => wording);
const attached = (contentType, text, more) => ({ resourceType: 'DocumentReference', content: [{ attachment: { contentType, data: btoa(text) } }], ...more });
const message = (...segments) => ['MSH|^~\\&|EHR||||20261220||MDM^T02|1|P|2.5', 'PID|1||7||Berg^Ada||19490412', ...segments].join('\r');
const TXA = 'TXA|1|DS^Discharge summary|TX|20261220';
const CDA = `<ClinicalDocument xmlns="urn:hl7-org:v3"><title>Discharge summary</title><effectiveTime value="20261220"/>
  <recordTarget><patientRole><patient><name><given>Ada</given><family>Berg</family></name><birthTime value="19490412"/></patient></patientRole></recordTarget>
  <component><structuredBody>
    <component><section><code code="8648-8"/><title>Course</title><text>She is well.</text></section></component>
    <component><section><title>Plan</title><text><list listType="ordered"><item>Rest</item><item>Walk</item></list></text></section></component>
  </structuredBody></component></ClinicalDocument>`;
const COMPOSITION = {
  resourceType: 'Composition', title: 'Discharge summary', date: '2026-12-20', subject: { display: 'Ada Berg' },
  section: [
    { title: 'Course', code: { coding: [{ code: '8648-8' }] }, text: { div: '<div>She is well.</div>' } },
    { title: 'Plan', text: { div: '<div><ol><li>Rest</li><li>Walk</li></ol></div>' } },
  ],
};

test('a letter says what it is, from when, and whom it names itself', async () => {
  for (const content of [CDA, COMPOSITION, message(TXA, 'OBX|1|TX|||She is well.')]) {
    const { text } = sightOf(await open(content));
    assert.match(text, /Discharge summary North · 20 December 2026 About Ada Berg.* She is well\./);
    assert.doesNotMatch(text, /8648-8|OBX/);
  }
});

test('a letter keeps its headings, lists and order', async () => {
  for (const content of [CDA, COMPOSITION, attached('text/html', '<h1>Course</h1>She is well.<h1>Plan</h1><ol><li>Rest</li><li>Walk</li></ol>')]) {
    assert.deepEqual(wordings(await open(content), '.letter-text :is(h3, ol > li), .letter-text > p'), ['Course', 'She is well.', 'Plan', 'Rest', 'Walk']);
  }
});

test('the text of a message stays text, and the message as it was sent is behind the fold', async () => {
  const letter = await open(message(TXA, 'OBX|1|FT|||Salt \\T\\ water\\.br\\<b>daily</b>~Yours'));
  assert.equal(letter.all('.letter-text .written')[0].textContent, 'Salt & water\n<b>daily</b>\nYours');
  const [fold] = letter.all('.source-fold');
  fold.happens('toggle');
  assert.match(fold.textContent, /^Codes and converted data.*OBX\|1\|FT/s);
});

test('a message names its author, and only the lines of its table have a fixed width', async () => {
  const prose = 'She is well.  '.repeat(12).trim();
  const table = ['        Noon  Night', 'Insulin       24'];
  const letter = await open(message(`${TXA}|||||7^Ito^Kenji^^^Dr`, ...[prose, ...table].map((line) => `OBX|1|FT|||${line}`)));
  assert.match(letter.all('.letterhead')[0].wording, /Dr Kenji Ito/);
  assert.deepEqual(letter.all('.letter-text pre').map(({ textContent }) => textContent), [`${table.join('\n')}\n`]);
});

test('no remark of a message is shown without the result that it is about', async () => {
  const letter = await open(message('OBR|1|||K^Potassium', 'OBX|1|NM|K||6.8|mmol/L||HH', 'OBX|2|TX|||Not haemolysed'));
  assert.match(letter.all('.letter-text')[0].wording, /^This is a message between computer systems/);
});

test('what a reader must know stands above the text', async () => {
  const cases = [
    [{ ...COMPOSITION, status: 'preliminary' }, {}, /preliminary/i],
    [message(`${TXA}${'|'.repeat(13)}DI`, 'OBX|1|TX|||She is well.'), {}, /preliminary/i],
    [COMPOSITION, { dispute: 'open' }, /Disputed by patient/],
    [{ ...COMPOSITION, modifierExtension: [{ url: 'urn:example:negated' }] }, {}, /understand/],
  ];
  for (const [content, listed, warning] of cases) assert.match(wordings(await open(content, listed), '.letter-warnings').join(), warning);
  assert.deepEqual((await open({ ...COMPOSITION, status: 'final' })).all('.letter-warnings'), []);
});

test('a withdrawn letter says so instead of its text', async () => {
  const { text } = sightOf(await open({ ...COMPOSITION, status: 'entered-in-error' }));
  assert.match(text, /entered by mistake/);
  assert.doesNotMatch(text, /She is well/);
});

test('a section without text and a file that was not sent leave a remark', async () => {
  assert.match(sightOf(await open({ ...COMPOSITION, section: [{ title: 'Allergies' }] })).text, /Allergies No text was sent\./);
  const linked = { resourceType: 'DocumentReference', content: [{ attachment: { url: 'Binary/7' } }] };
  assert.match(sightOf(await open(linked)).text, /A file of this letter is not in CareTrace/);
});

test('a PDF opens, and is saved where the browser has no viewer', async (context) => {
  context.after(() => delete navigator.pdfViewerEnabled);
  for (const [pdfViewerEnabled, label] of [[true, 'Open PDF'], [false, 'Save PDF']]) {
    Object.assign(navigator, { pdfViewerEnabled });
    for (const content of ['%PDF-1.4', attached('application/pdf', '%PDF-1.4')]) assert.deepEqual(wordings(await open(content), '.attachment'), [label]);
  }
});
