// A fault for each law, to show that the search finds it. Most are guesses that a chart could plausibly make.
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';

/** For each law: a file in `pages`, a piece of it, what replaces that piece, and the first seed that finds it. To save time, the test searches from there. */
export const FAULTS = {
  'an allergy is in sight with its own name and reaction': ['summary/allergies.js', '[entry.title, entry.signs, entry.isHigh, remarksOf(entry)]', 'list(entry.resource.code.coding).at(-1)?.code ?? entry.title', 36],
  'a current problem is in sight with its own name': ['summary/problems.js', 'isPast, titleOf)', '(each) => isPast(each) || isFinding(each.resource.code), titleOf)', 30],
  'a medicine that is taken is current, with its own name and dose': ['summary/medicines.js', "resource.intent === 'plan' && isReported(resource)", 'false', 5],
  'a planned or forbidden medicine is in sight as such': ['summary/medicines.js', 'resource.doNotPerform === true', 'false', 34],
  'a stop that may be recent is in sight with its reason': ['summary/medicines.js', 'yearsOld(stoppedBy(entry), now)', 'yearsOld(entry, now)', 3],
  'a medicine names its stop at another hospital, with the reason': ['summary/medicines.js', 'hospital !== entry.hospital || isOwnStop', 'isBefore(entry, other)', 34],
  'a critical result is in sight and marked': ['summary/results.js', 'mayBeCritical(item) || !isBefore', '!isBefore', 8],
  'a result is folded only if it is normal, or a newer one of its test replaces it': ['summary/results.js', "isQuiet && isJudged ? 'usual'", "isQuiet ? 'usual'", 9],
  'a result is compared only with its own test, and only if both have a date': ['summary/dates.js', 'isFuture ? NaN : first', 'first', 25],
  'a dose or value names its own hospital, and no other': ['summary/results.js', 'hospitals: [item.hospital], ', '', 37],
  'a missing or future date is marked': ['summary/entries.js', 'resource.issued]', 'resource.issued, resource.meta?.lastUpdated]', 2],
  'recent results come before old mild ones': ['summary/results.js', '(day(a.when) === day(b.when) ? 0 : newestFirst(a, b)) || ', '', 33],
  'what was entered in error is not shown': ['summary/entries.js', ".includes('entered-in-error')", ".includes('error')", 5],
  'no allergy is denied beside a gap or an allergy': ['chart/contents.js', 'reasons.length > 0 || unread > 0', 'unread > 0', 0],
  'a denial names its hospital and day': ['summary/denials.js', 'dayWords(first.when)', "''", 24],
  'the banner names the hospital whose allergies are missing': ['chart/banner.js', 'gapsOf(contents, allergies)', 'omitted', 0],
  'a record hides no other, unless it replaces that one': ['summary/medicines.js', '[name || record, contents, dosage, state, facts, said, hospital, isReported(resource)]', 'hospital', 20],
  'the order of arrival does not matter': ['summary/entries.js', ' || textOf(a).localeCompare(textOf(b))', '', 40],
};

const PAGES = new URL('../../../../node/web/pages/', import.meta.url);

/** Return the chart's class from a copy of its modules that has a fault. */
export async function chartWith([file, piece, fault]) {
  assert.ok(readFileSync(new URL(file, PAGES), 'utf8').includes(piece), `${file} no longer has ${piece}: update the fault`);
  const copy = mkdtempSync(join(tmpdir(), 'chart-'));
  try {
    writeFileSync(join(copy, 'package.json'), '{"type": "module"}');
    for (const folder of ['chart', 'summary']) {
      mkdirSync(join(copy, folder));
      for (const path of readdirSync(new URL(folder, PAGES)).map((name) => `${folder}/${name}`)) {
        const source = readFileSync(new URL(path, PAGES), 'utf8').replace(/(?<=from ')\.\.\/(?!summary\/)[^']*/g, (other) => new URL(other, new URL(path, PAGES)));
        writeFileSync(join(copy, path), path === file ? source.replace(piece, fault) : source);
      }
    }
    return (await import(pathToFileURL(join(copy, 'chart/chart.js')))).Chart;
  } finally {
    rmSync(copy, { recursive: true });
  }
}
