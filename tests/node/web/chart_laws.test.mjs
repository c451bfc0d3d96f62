// A short search for charts that break a law, and the proof that the search can find one. chart_laws/search.mjs runs a long one.
import assert from 'node:assert/strict';
import test from 'node:test';
import { storyOf } from './chart_laws/facts.mjs';
import { chartWith, FAULTS } from './chart_laws/faults.mjs';
import { LAWS } from './chart_laws/laws.mjs';
import { firstBreach, search, shrunk } from './chart_laws/search.mjs';

test('each law applies to some of 40 charts, and holds on the screen and on paper', async () => {
  for (const { law, decided, example } of await search(40)) assert.ok(decided > 0 && !example, `${law}: ${example || 'it never applied'}`);
});

for (const law of Object.keys(LAWS)) {
  test(`the search finds a planted fault: ${law}`, async () => {
    assert.notEqual(await firstBreach(law, await chartWith(FAULTS[law]), FAULTS[law].at(-1)), undefined);
  });
}

test('a chart that breaks a law shrinks to the two allergies that share a code', async () => {
  const [law] = Object.keys(LAWS);
  const Faulty = await chartWith(FAULTS[law]);
  const { facts } = await shrunk(storyOf(await firstBreach(law, Faulty, FAULTS[law].at(-1))), law, Faulty);
  assert.deepEqual(facts.map(({ kind }) => kind), ['allergy', 'allergy']);
});
