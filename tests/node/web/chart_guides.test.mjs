// Facts as US Core, UK Core, IPS, ISiK and CDA write them. Each must be in sight, on the screen and on paper.
import assert from 'node:assert/strict';
import test from 'node:test';
import { openChart, sightOf } from './chart_page.mjs';
import { factsOf } from '../../../node/web/pages/record_facts.js';
import { entriesOf } from '../../../node/web/pages/summary/contents.js';

const coded = (code, display) => ({ coding: [{ system: 'urn:example', code, display }] });
const DENIAL = { resourceType: 'AllergyIntolerance', code: coded('716186003', 'No known allergy'), recordedDate: '2026-12-20' };
const problem = (code, more) => ({ resourceType: 'Condition', code, ...more });
const result = (code, more) => ({ resourceType: 'Observation', status: 'final', code, effectiveDateTime: '2026-12-20', ...more });
const statement = (more) => ({ resourceType: 'MedicationStatement', status: 'active', effectiveDateTime: '2026-12-01', dosage: [{ text: 'daily' }], ...more });
const letter = (section) =>
  `<ClinicalDocument xmlns="urn:hl7-org:v3"><title>Letter</title><component><structuredBody><component>${section}</component></structuredBody></component></ClinicalDocument>`;

/** The lines of a section, without their hospital. A resource is North's unless it comes as `{hospital, content}`. */
async function linesOf(section, ...contents) {
  const { page } = await openChart(contents.map((content) => (content.hospital ? content : { hospital: 'North', content })));
  const [screen, paper] = ['screen', 'print'].map((medium) => sightOf(page, medium).entries.filter((each) => each.section === section));
  assert.deepEqual(paper.map(({ name }) => name), screen.map(({ name }) => name));
  return screen.map(({ text }) => text);
}

test('"no known allergy" is not said beside an allergy among the problems, in an alert or in a letter', async () => {
  for (const other of [
    problem(coded('Z88.0')), problem({ text: 'Penicillinallergie' }), { resourceType: 'Flag', status: 'active', code: { text: 'Latex allergy' } },
    letter('<section><code code="10155-0"/><text>Penicillin</text></section>'),
  ]) assert.match((await linesOf('allergies', DENIAL, other))[0], /^An entry says “none”, despite the others/);
  assert.deepEqual(await linesOf('alerts', problem({ text: 'Allergy to penicillin' })), ['Allergy to penicillin: date not stated']);
  for (const other of [problem({ text: 'Asthma' }), letter('<section><code code="48765-2"/><text>No known allergies</text></section>')]) {
    assert.match((await linesOf('allergies', DENIAL, other))[0], /^No known allergy/);
  }
});

test('a general coding does not hide the name of a specific one', async () => {
  const code = { coding: [...coded('416098002', 'Drug allergy').coding, ...coded('7980', 'Penicillin G').coding] };
  assert.deepEqual(await linesOf('allergies', { resourceType: 'AllergyIntolerance', code }), ['Penicillin G']);
});

test('each reaction of one allergy stays with its substance', async () => {
  const reaction = [['Amoxicillin', 'Anaphylaxis'], ['Cefuroxime', 'Itching']].map(([text, sign]) => ({ substance: { text }, manifestation: [{ text: sign }] }));
  assert.deepEqual(await linesOf('allergies', { resourceType: 'AllergyIntolerance', reaction }), ['Danger Amoxicillin, Cefuroxime: Anaphylaxis from Amoxicillin; Itching from Cefuroxime']);
});

test('a German diagnosis or operation keeps its side, and a diagnosis that is ruled out says so', async () => {
  const german = (display, name, code) => ({ coding: [{ code: 'x', display, extension: [{ url: `http://fhir.de/StructureDefinition/${name}`, valueCoding: { code } }] }] });
  assert.deepEqual(await linesOf('problems', problem(german('Lungenembolie', 'icd-10-gm-diagnosesicherheit', 'A')), ...['L', 'R'].map((side) => problem(german('Pneumothorax', 'seitenlokalisation', side)))),
    ['Lungenembolie date not stated · ruled out', 'Pneumothorax date not stated · left', 'Pneumothorax date not stated · right']);
  assert.match((await linesOf('procedures', { resourceType: 'Procedure', status: 'completed', code: german('Nephrektomie', 'seitenlokalisation', 'L') }))[0], /^Nephrektomie · left/);
});

test('the day of an entry is not the onset of a problem, and an expected end is no end', async () => {
  assert.deepEqual(await linesOf('problems', problem({ text: 'Diabetes' }, { recordedDate: '2026-12-20', onsetString: 'childhood' }),
    problem({ text: 'Fracture' }, { onsetDateTime: '2026-12-01', abatementDateTime: '2027-02-01' })), ['Diabetes recorded 20 Dec 2026', 'Fracture since 1 Dec 2026']);
});

const prepared = (code, substance, value, more) => statement({
  medicationReference: { reference: '#m' }, ...more,
  contained: [{ resourceType: 'Medication', id: 'm', code, ingredient: [{ itemReference: { reference: '#i' }, strength: { numerator: { value, unit: 'mg' }, denominator: { value: 1, unit: 'mL' } } }] },
    { resourceType: 'Medication', id: 'i', code: { text: substance } }],
});

test('two preparations of one name keep their ingredients, and a bare number is no name', async () => {
  const lines = await linesOf('medicines', prepared({ text: 'Perfusor' }, 'Morphin', 1), prepared({ text: 'Perfusor' }, 'Midazolam', 2), prepared(coded('06313728'), 'Ibuprofen', 20));
  assert.deepEqual(lines.map((each) => each.replace(/ daily.*North/, '')), ['Ibuprofen 20 mg per 1 mL', 'Perfusor contains Midazolam 2 mg per 1 mL', 'Perfusor contains Morphin 1 mg per 1 mL']);
});

test('a brand names the stop of its ingredient', async () => {
  const stop = statement({ medicationCodeableConcept: { text: 'Apixaban 5 mg' }, status: 'stopped', statusReason: [{ text: 'Bleeding' }] });
  assert.match((await linesOf('medicines', prepared({ text: 'Eliquis' }, 'Apixaban', 5), { hospital: 'South', content: stop }))[0], /^Check Eliquis.*stopped at South: Bleeding/);
});

test('a completed course is in sight until a month after its end', async () => {
  const course = (text, end) => statement({ status: 'completed', medicationCodeableConcept: { text }, effectiveDateTime: undefined, effectivePeriod: { start: '2026-06-01', end } });
  const lines = await linesOf('medicines', course('Clindamycin', '2026-12-24'), course('Prednisolone', '2027-01-10'), course('Amoxicillin', '2026-06-08'));
  assert.deepEqual(lines.map((each) => each.split(' ')[0]), ['Clindamycin', 'Prednisolone']);
});

test('an old medicine that was confirmed this week is not doubted', async () => {
  assert.deepEqual(await linesOf('medicines', statement({ medicationCodeableConcept: { text: 'Lithium' }, effectiveDateTime: '2015', dateAsserted: '2026-12-24' })), ['Lithium daily 2015 North']);
});

test('the results inside a panel are shown, and so is the coded conclusion beside a written one', async () => {
  const contained = [result({ text: 'Potassium' }, { id: 'k', valueQuantity: { value: 7.2, unit: 'mmol/L' }, interpretation: [coded('HH')] })];
  const panel = result({ text: 'Electrolytes' }, { contained, hasMember: [{ reference: '#k' }] });
  const report = { ...result({ text: 'CT' }), resourceType: 'DiagnosticReport', conclusion: 'See below', conclusionCode: [{ text: 'Aortic dissection' }] };
  assert.deepEqual(await linesOf('results', panel, report), ['Danger Potassium 7.2 mmol/L critically high none given 20 Dec 2026 North', 'CT See below; Aortic dissection 20 Dec 2026 North']);
  assert.deepEqual(await linesOf('results', { ...panel, status: 'entered-in-error' }), []);
});

test('a dose that a letter repeats is counted once', async () => {
  const dose = (occurrenceDateTime, index) => ({ resourceType: 'Immunization', id: `${index}`, status: 'completed', vaccineCode: { text: 'MMR' }, occurrenceDateTime });
  const lineOf = async (...times) => (await linesOf('immunisations', ...times.map(dose))).join();
  assert.match(await lineOf('2016-01-20', '2016-01-20', '2019-05-28', '2019-05-28T12:00:00Z', '2019-05-28T07:00:00-05:00'), /2 doses/);
  assert.match(await lineOf('2016', '2016'), /2 doses/);
});

test('the banner has a pregnancy that is written as a result, until a newer one denies it', async () => {
  const status = (value, effectiveDateTime) => result(coded('82810-3', 'Pregnancy status'), { category: [coded('social-history')], valueCodeableConcept: value, effectiveDateTime });
  const pregnant = status(coded('77386006', 'Pregnant'), '2026-11-02');
  assert.deepEqual(await linesOf('alerts', pregnant), ['Pregnancy status: Pregnant · 2 Nov 2026']);
  assert.deepEqual(await linesOf('alerts', pregnant, status(coded('60001007', 'Not pregnant'), '2026-12-02')), []);
});

test('the banner has an order not to resuscitate, a forbidden treatment, an advance directive and an adverse event', async () => {
  const request = (code, more) => ({ resourceType: 'ServiceRequest', status: 'active', code, ...more });
  assert.deepEqual(await linesOf('alerts', request(coded('304253006', 'Not for resuscitation')), request({ text: 'Transfusion' }, { doNotPerform: true }), request({ text: 'X-ray' }),
    request({ text: 'MRI' }, { doNotPerform: true, status: 'revoked' }), { resourceType: 'Consent', status: 'active', category: [coded('dnr', 'Do Not Resuscitate')] },
    { resourceType: 'AdverseEvent', event: { text: 'Malignant hyperthermia' }, suspectEntity: [{ instance: { display: 'Sevoflurane' } }] }),
  ['Check Advance directive: Do Not Resuscitate', 'Check Adverse event: Malignant hyperthermia, Sevoflurane', 'Danger Must NOT be done: Transfusion', 'Danger Not for resuscitation']);
});

test('an implant in a statement of use, and a reaction to a vaccine, are in sight', async () => {
  assert.match((await linesOf('devices', { resourceType: 'DeviceUseStatement', status: 'active', device: { display: 'Pacemaker' } }))[0], /^Pacemaker/);
  const dose = (reaction) => ({ resourceType: 'Immunization', status: 'completed', vaccineCode: { text: 'Influenza' }, reaction });
  assert.match((await linesOf('immunisations', dose(), dose([{ detail: { display: 'Anaphylaxis' } }]))).join(), /Check Influenza · reaction: Anaphylaxis/);
});

test('the text of a CDA section includes its subsections', async () => {
  const inner = '<component><section><title>Dauermedikation</title><text>Phenprocoumon</text></section></component>';
  assert.match((await linesOf('medicines', letter(`<section><code code="10183-2"/><title>Medikation</title>${inner}</section>`)))[0], /Dauermedikation Phenprocoumon/);
});

test('what the chart says of a record is also in its words', () => {
  const sentence = (facts) => facts.map(({ label, texts, parts }) => `${label}: ${parts.length ? sentence(parts) : texts.join(', ')}`).join('; ');
  const ruledOut = { coding: [{ display: 'Embolie', extension: [{ url: 'icd-10-gm-diagnosesicherheit', valueCoding: { code: 'A' } }] }] };
  for (const [resource, said] of [
    [{ resourceType: 'Medication', form: { text: 'Solution' }, ingredient: [{ itemCodeableConcept: { text: 'Morphine' } }] }, 'Contains: Morphine; Form: Solution'],
    [{ resourceType: 'Consent', provision: { type: 'deny', code: [{ text: 'CPR' }] } }, 'Part: Name: CPR; Kind: refuses'],
    [{ resourceType: 'AdverseEvent', event: { text: 'Fever' }, suspectEntity: [{ instance: { display: 'Sevoflurane' } }] }, 'Name: Fever; Reason: Sevoflurane'],
    [{ resourceType: 'Immunization', reaction: [{ detail: { display: 'Hives' } }] }, 'Reaction: Name: Hives'],
    [{ resourceType: 'Encounter', diagnosis: [{ condition: { display: 'Stroke' } }] }, 'Reason: Stroke'],
    [problem(ruledOut, { stage: [{ summary: { text: 'IV' } }] }), 'Name: Embolie; Side or certainty: ruled out; Severity: IV'],
  ]) assert.equal(sentence(factsOf(entriesOf([{ record: 'r', hospital: 'North', resource }], '2026-12-26')[0], () => undefined).facts), said);
});

test('an end in free text is shown, and folds nothing', async () => {
  assert.match((await linesOf('problems', problem({ text: 'Epilepsy' }, { clinicalStatus: undefined, abatementString: 'ongoing' })))[0], /^Epilepsy.*end: ongoing/);
});
