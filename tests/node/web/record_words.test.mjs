// A record opens as labelled facts in words, and its source is under a fold.
import assert from 'node:assert/strict';
import test from 'node:test';
import { openChart, sightOf } from './chart_page.mjs';
import { plainText } from '../../../node/web/js/note_text.js';

const chartOf = async (contents) => (await openChart(contents.map((content) => ({ hospital: 'North', content })))).page;

/** Press the title of the first line, and return its dialog. */
async function opened(...contents) {
  (await chartOf(contents)).all('.entry .record')[0].happens('click');
  return document.body.all('dialog').at(-1);
}

const factsIn = (dialog) => Object.fromEntries(dialog.all('.record-facts > div').filter((each) => !each.querySelector('dl'))
  .map((each) => [each.firstChild.textContent, each.all('dd').map(({ textContent }) => textContent).join('; ')]));

const ORDER = {
  resourceType: 'MedicationRequest', id: '7', status: 'stopped', statusReason: { text: 'Bleeding ulcer' }, intent: 'order', authoredOn: '2026-12-01',
  medicationCodeableConcept: { coding: [{ code: '1364445', display: 'Apixaban 5 mg' }] }, subject: { reference: 'urn:uuid:0f3a' },
  requester: { reference: 'urn:uuid:77c1', display: 'Dr Ito' }, dosageInstruction: [{ text: 'twice a day' }],
};

test('a prescription opens in words, and only the fold has the names of FHIR', async () => {
  const dialog = await opened(ORDER);

  assert.deepEqual(factsIn(dialog), {
    Medicine: 'Apixaban 5 mg', Dose: 'twice a day', Status: 'stopped', 'Reason for the status': 'Bleeding ulcer', 'Request type': 'prescription or order', 'Ordered on': '1 Dec 2026', By: 'Dr Ito',
  });
  assert.doesNotMatch(sightOf(dialog).text, /resourceType|medicationCodeableConcept|urn:uuid|more detail/);
  assert.match(dialog.all('.source-fold')[0].textContent, /medicationCodeableConcept.*urn:uuid:0f3a/);
});

test('a result has its value, flag and range, and each reaction of an allergy its severity', async () => {
  const sodium = {
    resourceType: 'Observation', status: 'final', code: { text: 'Sodium' }, valueQuantity: { value: 117, unit: 'mmol/L' },
    interpretation: [{ coding: [{ code: 'LL' }] }], referenceRange: [{ low: { value: 135 }, high: { value: 145 } }],
  };
  const reaction = [{ manifestation: [{ text: 'Rash' }], severity: 'mild' }, { manifestation: [{ text: 'Anaphylaxis' }], severity: 'severe' }];

  assert.deepEqual(factsIn(await opened(sodium)), { Name: 'Sodium', Result: '117 mmol/L', Interpretation: 'critically low', 'Reference range': '135–145', Status: 'final' });
  assert.match((await opened({ resourceType: 'AllergyIntolerance', code: { text: 'Penicillin' }, reaction })).all('.record-facts')[0].textContent, /Rash.*mild.*Anaphylaxis.*severe/);
});

test('a medicine is named from the record that the prescription refers to', async () => {
  const order = { ...ORDER, status: 'active', medicationCodeableConcept: undefined, medicationReference: { reference: 'urn:uuid:m' } };
  const entry = [{ resource: order }, { fullUrl: 'urn:uuid:m', resource: { resourceType: 'Medication', code: { text: 'Digoxin' } } }];

  assert.equal(factsIn(await opened({ resourceType: 'Bundle', entry })).Medicine, 'Digoxin');
});

test('elements without words are counted, and one that may change the meaning is a warning', async () => {
  const more = { dispenseRequest: { numberOfRepeatsAllowed: 2 }, modifierExtension: [{ url: 'urn:x/held', valueBoolean: true }] };

  assert.match(sightOf(await opened({ ...ORDER, ...more })).text, /may change its meaning.*2 more details/);
});

test('an element of any other kind does not break the page', async () => {
  for (const name of Object.keys(ORDER).slice(1)) {
    for (const odd of [null, 7, 'x', [[]], [null], { reference: 7 }, { text: {} }]) {
      assert.ok(Object.keys(factsIn(await opened({ ...ORDER, status: 'active', [name]: odd }))).length > 2, name);
    }
  }
});

test('text that the author of a letter has deleted is left out, and an exponent stays one', async () => {
  const letter = `<ClinicalDocument xmlns="urn:hl7-org:v3"><title>Letter</title><component><structuredBody><component><section><code code="10160-0"/><title>Medicines</title><text>
    <paragraph>Methotrexate 15 mg <content revised="delete">daily</content> <content revised="insert">weekly</content></paragraph>
    <paragraph>Platelets 45 x10<sup>9</sup>/L</paragraph></text></section></component></structuredBody></component></ClinicalDocument>`;

  assert.match(sightOf(await chartOf([letter])).text, /Methotrexate 15 mg weekly Platelets 45 x10⁹\/L/);
  const cases = {
    '<content revised=\'delete\'>a<content>b</content>c</content>d': 'd', '<del>5</del><s>6</s>7 <span style="text-decoration: line-through">8</span>': '7',
    '<content revised="delete"/>a': 'a', '<del>never closed': 'never closed', '10<sup> -3</sup> 2<sup>nd</sup> <strong>m</strong><sup><b>2</b></sup>': '10⁻³ 2^nd m²',
    '5<footnote>1</footnote>mg': '5 [1] mg', '5<p>1</p>': '5\n1', '<dt>B12</dt><dd>50</dd>': 'B12\n50',
  };
  assert.deepEqual(Object.keys(cases).map(plainText), Object.values(cases));
});

test('a custodian\'s note on a changed result has a date as the page writes it, and a sender\'s note stays as it is', async () => {
  const note = [{ text: 'Replaces the earlier value 4.1 mmol/L, reported on 2026-03-01 09:00.' }];
  const result = { resourceType: 'Observation', status: 'corrected', code: { text: 'Potassium' }, valueQuantity: { value: 6.8 }, note };
  const meta = { tag: [{ system: 'urn:caretrace:derived', code: 'hl7v2' }] };

  assert.match((await chartOf([{ ...result, meta }])).textContent, /reported on (1 Mar|Mar 1,) 2026 09:00/);
  assert.match((await chartOf([result])).textContent, /reported on 2026-03-01 09:00/);
});

test('a kind with two names does not put a second "and" into a list', async () => {
  const { namedKinds } = await import('../../../node/web/pages/names.js');

  assert.equal(namedKinds(['document']), 'letters and documents');
  assert.equal(namedKinds(['condition', 'document']), 'diagnoses, letters, and documents');
});
