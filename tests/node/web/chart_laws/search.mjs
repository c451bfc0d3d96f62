// Searches for charts that break a law, on the screen and on paper, and shrinks the first one of each law.
// It runs in a browser, which search.py starts.
import { openChart } from '../chart_reader.mjs';
import { storyOf } from './facts.mjs';
import { chartWith, FAULTS } from './faults.mjs';
import { contentOf } from './forms.mjs';
import { LAWS } from './laws.mjs';
import { readOnBoth } from './media.mjs';

const CATEGORIES = { allergy: 'allergy', denial: 'allergy', problem: 'condition', medicine: 'medication', result: 'laboratory' };
const categoryOf = ({ kind, form }) => (form === 'cda' ? 'document' : CATEGORIES[kind]);

async function sightsOf(facts, gap, Drawing) {
  const records = facts.map((fact) => ({ record: `r-${fact.number}`, hospital: fact.hospital, category: categoryOf(fact), content: contentOf(fact) }));
  const lack = gap === 'silent' ? { silent: 'North' } : { incomplete: gap ? [{ member: 'North', cause: gap, types: [] }] : undefined };
  const { page } = await openChart(records, { ...lack, Drawing });
  return readOnBoth(page);
}

/** Return the verdicts of some laws on a story, on both media. */
async function verdictsOn({ facts: all, gap, isRedrawn }, laws, Drawing) {
  const facts = all.filter(({ hospital }) => gap !== 'silent' || hospital !== 'North');
  const hasGap = gap === 'silent' ? all.some((fact) => fact.hospital === 'North' && categoryOf(fact) === 'allergy') : Boolean(gap);
  const [verdicts, changed] = [Object.fromEntries(laws.map((name) => [name, []])), {}];
  for (const [medium, sight] of (await sightsOf(all, gap, Drawing)).entries()) {
    const seenAfter = async (name, change) => (changed[name] ??= await sightsOf(change(all), gap, Drawing))[medium];
    for (const name of laws) verdicts[name].push(...await LAWS[name]({ facts, hasGap, sight, seenAfter: isRedrawn && seenAfter }));
  }
  return verdicts;
}

/** Drop the gap and facts for as long as the law still breaks. */
async function shrunk(story, law, Drawing) {
  const smaller = story.facts.map((gone) => ({ ...story, facts: story.facts.filter((fact) => fact !== gone) }));
  for (const each of story.gap ? [{ ...story, gap: null }, ...smaller] : smaller) {
    if ((await verdictsOn(each, [law], Drawing))[law].includes(false)) return shrunk(each, law, Drawing);
  }
  return story;
}

export const laws = () => Object.keys(LAWS);

/** Plant a law's fault. Return the first of 500 stories that breaks the law then, or null. */
export async function findFault(law, { isShrunk } = {}) {
  const Faulty = await chartWith(FAULTS[law]);
  for (let seed = 0; seed < 500; seed++) {
    const story = storyOf(seed);
    if ((await verdictsOn(story, [law], Faulty))[law].includes(false)) return isShrunk ? shrunk(story, law, Faulty) : story;
  }
  return null;
}

/** Return for each law how many cases it has `decided`, the seeds that have `broken` it, and the first of them as a small `example`. */
export async function search(count, first = 0) {
  const found = Object.keys(LAWS).map((law) => ({ law, decided: 0, broken: [], example: '' }));
  for (let seed = first; seed < first + count; seed++) {
    const verdicts = await verdictsOn(storyOf(seed), Object.keys(LAWS));
    for (const each of found) {
      each.decided += verdicts[each.law].length;
      if (verdicts[each.law].includes(false)) each.broken.push(seed);
    }
  }
  for (const each of found.filter(({ broken }) => broken.length)) {
    const { facts, gap } = await shrunk(storyOf(each.broken[0]), each.law);
    const [screen] = await sightsOf(facts, gap);
    each.example = [`seed ${each.broken[0]}, gap: ${gap}`, ...facts.map((fact) => `given ${JSON.stringify(fact)}`), `shown ${screen.text}`].join('\n    ');
  }
  return found;
}
