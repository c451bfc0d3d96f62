// Which pages say that a reopening of the ledger may have dropped entries, to whom, and for how long.
import assert from 'node:assert/strict';
import test from 'node:test';
import './document.mjs';

const { loadWords, time } = await import('../../../node/web/words/words.js');
const { lostPeriodNotices } = await import('../../../node/web/pages/lost_periods.js');
await loadWords('en');

const daysAgo = (days) => new Date(Date.now() - days * 86_400_000).toISOString();
const RECENT = { from: daysAgo(91), until: daysAgo(89) };
const OLD = { from: daysAgo(93), until: daysAgo(91) };
const notices = async (page, ...periods) => (await lostPeriodNotices(page, periods)).map(({ textContent }) => textContent);

test('90 days after a lost period, only the pages with old entries still name it', async () => {
  const expected = { seen: 2, log: 2, breach: 2, request: 2, home: 1, allowed: 1, inbox: 1, judge: 1, reviews: 1, records: 0 };
  for (const [page, count] of Object.entries(expected)) {
    assert.equal((await notices(page, OLD, RECENT)).length, count, page);
    assert.deepEqual(await notices(page), [], page);
  }
});

test('the lists of accesses say that the entries of an outage are owed', async () => {
  assert.match((await lostPeriodNotices('seen', [], true))[0].textContent, /may not be in this list yet/);
  assert.deepEqual(await lostPeriodNotices('home', [], true), []);
});

test('a patient learns what to do again, and an officer what may be missing, in both languages', async () => {
  for (const [language, and, forPatient, forOfficer] of [
    ['en', 'and', /please do it again/, /may lack reads, emergencies/],
    ['de', 'und', /bitte noch einmal/, /Zugriffe, Notfälle/],
  ]) {
    await loadWords(language);
    for (const [page, sentence] of [['home', forPatient], ['inbox', forOfficer]]) {
      const [notice] = await notices(page, OLD, RECENT);
      assert.match(notice, sentence);
      assert.ok(notice.includes(`${time(RECENT.from)} ${and} ${time(RECENT.until)}`), notice);
    }
  }
});
