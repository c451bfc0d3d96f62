// A patient's document has every record, and nobody can take an outdated one for current.
import assert from 'node:assert/strict';
import test from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { drawn } from './document.mjs';
import { openChart } from './chart_page.mjs';

const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { overviewAfterCopying } = await load('pages/gaps.js');
const { printedRecords } = await load('pages/printed_records.js');
await (await load('words/words.js')).loadWordsOf('document');

const coded = (code) => ({ coding: [{ code }] });
const north = (content, more) => ({ hospital: 'North', content, ...more });
const message = (segment, more) => north(`MSH|^~\\&|LAB\r${segment}`, { category: 'laboratory', ...more });
const potassium = (value, status) => north({ resourceType: 'Observation', id: 'k', status, code: { text: 'Potassium' }, valueQuantity: { value } });
const letter = (text, status) => north({ resourceType: 'DocumentReference', status, content: [{ attachment: { contentType: 'text/plain', data: btoa(text) } }] });

async function print(...given) {
  const { file } = await openChart(given);
  const { summary, records, appendices } = printedRecords(file);
  return { summary: drawn(summary).wording, main: drawn(records).wording, appendix: drawn(appendices).all('.printed-record').map(({ wording }) => wording) };
}

test('messages stand in the appendix, each with a label, also if their status is unknown', async () => {
  const { main, appendix } = await print(potassium(4.2, 'corrected'), message('OBX|6.8', { outdated: true }), message('OBX|4.2'));

  assert.match(main, /2 original messages in the appendix.*4\.2/);
  assert.doesNotMatch(main, /MSH|6\.8/);
  assert.match(appendix[0], /Outdated message.*6\.8/);
  assert.match(appendix[1], /may have been corrected.*4\.2/);
});

test('a kind whose only record is an unconverted message points to it', async () => {
  const { main, appendix } = await print(message('AL1|Latex', { category: 'allergy', unconverted: ['AllergyIntolerance'] }));

  assert.match(main, /^Allergies One original message/);
  assert.match(appendix[0], /facts may be missing.*Latex/);
});

for (const status of ['entered-in-error', 'superseded']) {
  test(`a letter that is ${status} stands in the appendix, and its successor is printed once`, async () => {
    const { main, appendix } = await print(letter('LEFT', status), letter('RIGHT', 'current'));

    assert.deepEqual(main.match(/LEFT|RIGHT/g), ['RIGHT']);
    assert.match(appendix[0], /No longer valid.*LEFT/);
  });
}

test('a letter whose time has no zone is dated', async () => {
  const { main } = await print(north({ ...letter('Well', 'current').content, context: { period: { start: '2026-03-01' } } }));

  assert.match(main, /2026, North/);
});

test('a report does not repeat the value of a withdrawn result', async () => {
  const report = north({ resourceType: 'DiagnosticReport', status: 'final', result: [{ reference: 'Observation/k' }] });
  const { main } = await print(report, potassium(6.8, 'entered-in-error'));

  assert.match(main, /Potassium: withdrawn/);
});

test('a line of a report is never printed without a pointer to the whole', async () => {
  const lines = ['E. coli', 'Gentamicin S', 'Klebsiella', 'Gentamicin S']
    .map((valueString, place) => ({ resourceType: 'Observation', id: `l${place}`, code: { text: 'Culture' }, valueString }));
  const report = { resourceType: 'DiagnosticReport', result: lines.map(({ id }) => ({ reference: `Observation/${id}` })) };
  const { summary, main } = await print(...[report, ...lines].reverse().map((each) => north(each)));

  assert.match(summary, /E\. coli Gentamicin S Klebsiella Gentamicin S/);
  assert.equal(main.match(/one line of a report/g).length, 4);
  assert.match(main, /KlebsiellaCulture: Gentamicin S/);
});

test('an old ward order and a refuted allergy say so before their active status', async () => {
  const { main } = await print(
    north({ resourceType: 'AllergyIntolerance', clinicalStatus: coded('active'), verificationStatus: coded('refuted'), code: { text: 'Latex' } }),
    north({ resourceType: 'MedicationRequest', status: 'active', category: [coded('inpatient')], authoredOn: '2020-01-01', medicationCodeableConcept: { text: 'Heparin' } }));

  assert.match(main, /refuted.*Latex.*earlier stays.*Heparin/);
});

test('the summary comes first, and a record repeats its warning instead of being called current', async () => {
  const warfarin = (status) => ({ resourceType: 'MedicationRequest', status, medicationCodeableConcept: { text: 'Warfarin' } });
  const { summary, main } = await print(
    { hospital: 'South', content: warfarin('active') }, north(warfarin('stopped')), north({ resourceType: 'Flag', status: 'active', code: { text: 'Difficult airway' } }));

  assert.match(summary, /Difficult airway.*Warfarin.*stopped at North/);
  assert.match(main, /Warfarin, Southstopped at North.*“active” in the records of South/);
});

for (const [cause, lasts, requests, remains] of [['copying', 2, 3, false], ['copying', Infinity, 31, true], ['unreachable', Infinity, 1, true]]) {
  test(`the document asks ${requests} times if a hospital is ${cause} for ${lasts} requests`, async (context) => {
    context.mock.timers.enable({ apis: ['setTimeout'] });
    const asked = [];
    globalThis.fetch = async (address) => {
      asked.push(String(address));
      return Response.json({ kinds: [], incomplete: asked.length > lasts ? undefined : [{ member: 'south', cause, types: [] }] });
    };
    const told = document.body.appendChild(drawn([]));
    const waiting = overviewAfterCopying({ me: { kind: 'staff' }, names: { hospital: String } }, 'did:key:pia', told);
    while (!await Promise.race([waiting, nextTurn()])) {
      if (told.childElementCount) context.mock.timers.tick(1000);
    }

    assert.equal('incomplete' in await waiting, remains);
    assert.equal(asked.length, requests);
    assert.equal(asked.filter((each) => each.includes('export')).length, 1);
  });
}
