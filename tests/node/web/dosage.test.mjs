// Each element of FHIR R4's Dosage and Timing gives words, or is named as not understood.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';
import './document.mjs';
import { dosageOf } from '../../../node/web/pages/summary/dosage.js';
import { loadWords, loadWordsOf } from '../../../node/web/words/words.js';

await loadWordsOf('chart');
process.env.TZ = 'Europe/Berlin';
const NOW = '2026-12-26T10:00:00Z';
const schema = JSON.parse(readFileSync(new URL('../../support/r4_schema.json', import.meta.url), 'utf8'));
const DEFINITIONS = schema.definitions ?? schema;

const mg = (value, more) => ({ value, unit: 'mg', ...more });
const span = (value, code) => ({ value, code, system: 'http://unitsofmeasure.org' });
const repeating = (repeat) => ({ timing: { repeat } });
const dosed = (entry) => ({ doseAndRate: [entry] });
const said = (...dosageInstruction) => dosageOf({ dosageInstruction }, NOW);

const OFTEN = [repeating({ frequency: 1, frequencyMax: 2, period: 4, periodMax: 6, periodUnit: 'h' }), '1–2 × every 4–6 hours', '1–2 × alle 4–6 Stunden'];
const LONG = [repeating({ duration: 0.5, durationMax: 1, durationUnit: 'h' }), 'each over 0.5–1 hours', 'jeweils über 0,5–1 Stunden'];
// By type and element: the dosages, and their words in English and in German.
const CASES = {
  Dosage: {
    sequence: [[{ sequence: 2, text: 'B' }, { sequence: 1, text: 'A' }], 'step 1: A; step 2: B', 'Schritt 1: A; Schritt 2: B'],
    text: [{ text: '1-0-1', ...dosed({ doseQuantity: mg(5) }) }, '1-0-1 (5 mg)', '1-0-1 (5 mg)'],
    additionalInstruction: [{ additionalInstruction: [{ text: 'A' }, { coding: [{ display: 'B' }] }] }, 'A, B', 'A, B'],
    patientInstruction: [{ text: 'A', patientInstruction: 'B' }, 'A (B)', 'A (B)'],
    timing: [repeating({ frequency: 1, period: 1, periodUnit: 'wk' }), '1 × a week', '1 × pro Woche'],
    asNeededBoolean: [{ asNeededBoolean: true }, 'as needed', 'bei Bedarf'],
    asNeededCodeableConcept: [{ asNeededCodeableConcept: { text: 'A' } }, 'as needed for A', 'bei Bedarf: A'],
    site: [{ site: { text: 'A' } }, 'A', 'A'],
    route: [{ route: { text: 'A' } }, 'A', 'A'],
    method: [{ method: { text: 'A' } }, 'A', 'A'],
    doseAndRate: [{ doseAndRate: [{ doseQuantity: mg(5) }, { doseQuantity: mg(5) }] }, '5 mg', '5 mg'],
    maxDosePerPeriod: [{ maxDosePerPeriod: { numerator: mg(40), denominator: span(24, 'h') } }, 'at most 40 mg per 24 hours', 'höchstens 40 mg pro 24 Stunden'],
    maxDosePerAdministration: [{ maxDosePerAdministration: mg(10) }, 'at most 10 mg at a time', 'höchstens 10 mg pro Gabe'],
    maxDosePerLifetime: [{ maxDosePerLifetime: mg(450) }, 'at most 450 mg in a lifetime', 'höchstens 450 mg im Leben'],
  },
  Dosage_DoseAndRate: {
    type: [{ doseAndRate: [{ type: { text: 'A' }, doseQuantity: mg(5) }, { type: { text: 'B' }, doseQuantity: { value: 2, code: '{tbl}' } }] },
      '5 mg (A), also stated as 2 tbl (B)', '5 mg (A), auch angegeben als 2 tbl (B)'],
    doseQuantity: [dosed({ doseQuantity: mg(0.125, { comparator: '<' }) }), '<0.125 mg', '<0,125 mg'],
    doseRange: [dosed({ doseRange: { low: mg(500), high: { value: 1, unit: 'g' } } }), '500 mg to 1 g', '500 mg bis 1 g'],
    rateRatio: [dosed({ rateRatio: { numerator: mg(2), denominator: span(1, 'h') } }), 'at a rate of 2 mg an hour', 'Laufrate 2 mg pro Stunde'],
    rateRange: [dosed({ rateRange: { high: { value: 4, unit: 'mL/h' } } }), 'at a rate of at most 4 mL/h', 'Laufrate höchstens 4 mL/h'],
    rateQuantity: [dosed({ rateQuantity: { value: 4, unit: 'mL/h' } }), 'at a rate of 4 mL/h', 'Laufrate 4 mL/h'],
  },
  Timing: {
    event: [{ timing: { event: ['2026-12-27', '2026-12-28T07:00:00Z'] } }, 'on 27 Dec 2026 and 28 Dec 2026, 08:00', 'am 27.12.2026 und 28.12.2026, 08:00'],
    repeat: [repeating({ period: 8, periodUnit: 'h' }), 'at intervals of 8 hours', 'Abstand: 8 Stunden'],
    code: [{ timing: { code: { coding: [{ code: 'QOD' }] } } }, 'every 2 days', 'alle 2 Tage'],
  },
  Timing_Repeat: {
    boundsDuration: [repeating({ boundsDuration: span(10, 'd') }), 'for 10 days', '10 Tage lang'],
    boundsRange: [repeating({ boundsRange: { low: span(5, 'd'), high: span(1, 'wk') } }), 'for 5 days to 1 week', '5 Tage bis 1 Woche lang'],
    boundsPeriod: [repeating({ boundsPeriod: { end: '2026-12-26' } }), 'until 26 Dec 2026', 'bis 26.12.2026'],
    count: [repeating({ count: 3 }), '3 × in all', 'insgesamt 3 ×'],
    countMax: [repeating({ countMax: 5 }), 'up to 5 × in all', 'insgesamt bis 5 ×'],
    duration: LONG, durationMax: LONG, durationUnit: LONG,
    frequency: OFTEN, frequencyMax: OFTEN, period: OFTEN, periodMax: OFTEN, periodUnit: OFTEN,
    dayOfWeek: [repeating({ dayOfWeek: ['mon', 'sun'] }), 'on Monday and Sunday', 'am Montag und Sonntag'],
    timeOfDay: [repeating({ timeOfDay: ['08:00:00', '20:30:00'] }), 'at 08:00 and 20:30', 'um 08:00 und 20:30 Uhr'],
    when: [repeating({ when: ['MORN', 'HS'] }), 'in the morning and before sleep', 'morgens und vor dem Schlafengehen'],
    offset: [repeating({ when: ['ACM', 'CV'], offset: 30 }), '30 minutes before breakfast and with dinner plus 30 minutes',
      '30 Minuten vor dem Frühstück und zum Abendessen plus 30 Minuten'],
  },
};
const PLACES = { Dosage: (value) => value, Dosage_DoseAndRate: dosed, Timing: (timing) => ({ timing }), Timing_Repeat: repeating };

for (const [type, cases] of Object.entries(CASES)) {
  for (const name of Object.keys(DEFINITIONS[type].properties).filter((each) => each !== 'id')) {
    if (/^_|extension$/i.test(name)) {
      test(`${type}.${name} is named as not understood`, async () => {
        await loadWords('en', true);
        const extension = [{ url: 'https://example.org/skip-if-low', valueBoolean: true }];
        const { unknown } = said(PLACES[type]({ [name]: name.startsWith('_') ? { extension } : extension }));
        assert.ok(unknown.includes(name.startsWith('_') ? name : `${name} (skip-if-low)`), unknown.join());
      });
      continue;
    }
    test(`${type}.${name} has words in English and in German`, async () => {
      const [dosages, ...texts] = cases[name];
      assert.ok(JSON.stringify(dosages).includes(`"${name}":`));
      for (const [place, language] of ['en', 'de'].entries()) {
        await loadWords(language, true);
        assert.deepEqual(said(...[dosages].flat()), { text: texts[place], unknown: [] });
      }
    });
  }
}

test('every event and every unit of time of R4 has words of its own', async () => {
  const { when, periodUnit } = DEFINITIONS.Timing_Repeat.properties;
  const dosages = [...when.items.enum.map((code) => ({ when: [code] })),
    ...periodUnit.enum.flatMap((unit) => [1, 2].map((period) => ({ frequency: 1, period, periodUnit: unit })))].map(repeating);
  for (const language of ['de', 'en']) {
    await loadWords(language, true);
    const texts = dosages.map((each) => said(each).text).filter((text) => text && !text.includes('dose.'));
    assert.equal(new Set(texts).size, dosages.length);
  }
});

test('an element that is unknown, incomplete or of another kind is named, and never guessed', () => {
  const cases = [
    [{ asNeededFor: [{ text: 'pain' }] }, 'asNeededFor (pain)'], [{ asNeededBoolean: 'yes' }, 'asNeededBoolean (yes)'], ['twice', 'dosage (twice)'],
    [repeating({ frequency: 1, period: 2 }), 'period (2)'], [repeating({ frequency: 1, periodUnit: 'wk' }), 'periodUnit (wk)'],
    [repeating({ frequency: 1, period: 1, periodUnit: 'week' }), 'periodUnit (week)'], [repeating({ offset: 30 }), 'offset (30)'],
    [repeating({ dayOfWeek: ['mon', 'Mi'] }), 'dayOfWeek (Mi)'], [repeating({ when: ['IMD'] }), 'when (IMD)'],
    [repeating({ boundsPeriod: { end: '19.12.2026' } }), 'end (19.12.2026)'], [dosed({ doseQuantity: mg('2,5') }), 'value (2,5)'],
    [dosed({ doseQuantity: mg(5, { comparator: 'ad' }) }), 'comparator (ad)'], [{ maxDosePerPeriod: { numerator: mg(40) } }, 'maxDosePerPeriod'],
  ];
  assert.deepEqual(cases.filter(([dosage, name]) => !said(dosage).unknown.includes(name)), []);
});

test('a step ends with its last day where the reader is', () => {
  const steps = [['A', { end: '2026-12-26' }], ['B', { start: '2026-12-27' }]].map(([text, boundsPeriod]) => ({ text, ...repeating({ boundsPeriod }) }));
  const at = (now) => dosageOf({ dosageInstruction: steps }, now).text;
  assert.equal(at('2026-12-26T22:59:00Z'), 'A (until 26 Dec 2026); not yet begun: B (from 27 Dec 2026)');
  assert.equal(at('2026-12-26T23:01:00Z'), 'B (from 27 Dec 2026); ended: A (until 26 Dec 2026)');
});

test('an administration has its dose and rate in the dosage itself', () => {
  assert.deepEqual(dosageOf({ dosage: { dose: mg(200), rateQuantity: { value: 4, unit: 'mL/h' } } }, NOW), { text: '200 mg, at a rate of 4 mL/h', unknown: [] });
});
