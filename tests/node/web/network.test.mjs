// What the network's page says of a node's status, its blocks and its last hour.
import assert from 'node:assert/strict';
import test from 'node:test';

import { drawn } from './document.mjs';
import { withLinks } from '../../../node/web/pages/network/duties.js';
import { deedsOf, HOUR_MS, minutesOf, seriesOf } from '../../../node/web/pages/network/figures.js';
import { membersOf, ringOf, verdictOf } from '../../../node/web/pages/network/members.js';
import { receiptOf } from '../../../node/web/pages/network/proofs.js';

const NAMES = ['north', 'east', 'south', 'west'];

function status({ validators = NAMES, need = 3, away = [], abstaining = [], heights = {}, observers = [], ...more } = {}) {
  const voters = validators.filter((name) => ![...away, ...abstaining].includes(name));
  const peers = [...observers, ...validators].filter((name) => name !== 'north')
    .map((name) => ({ name, connected: !away.includes(name), height: observers.includes(name) ? null : heights[name] ?? 80 }));
  return { member: 'north', height: 80, primary: 'east', ready: true, validators, voters, peers, quorum: { have: voters.length, need }, ...more };
}
const states = (members) => Object.fromEntries(members.map(({ name, state }) => [name, state]));
const twenty = ['north', ...Array.from({ length: 19 }, (_, i) => `member-${i}`)];

for (const [why, given, kind, spare] of [
  ['four of four under PBFT', {}, 'works', 1],
  ['three of four', { away: ['west'] }, 'last', 0],
  ['three of four, and the fourth is connected without voting', { abstaining: ['west'] }, 'last', 0],
  ['two of four', { away: ['west', 'east'], ready: false }, 'stopped', -1],
  ['a dead observer', { observers: ['audit'], away: ['audit'] }, 'works', 1],
  ['three of three under Raft', { validators: NAMES.slice(0, 3), need: 2 }, 'works', 1],
  ['one member', { validators: ['north'], need: 1 }, 'alone', 0],
  ['eighteen of twenty', { validators: twenty, need: 14, away: twenty.slice(-2) }, 'works', 4],
  ['a quorum, and a full disk', { ready: false }, 'notReady', 1],
]) {
  test(`the verdict for ${why}`, () => {
    const verdict = verdictOf(status(given));
    assert.deepEqual([verdict.kind, verdict.spare], [kind, spare]);
  });
}

test('the own member comes first, and observers last', () => {
  const members = membersOf(status({ observers: ['audit'], away: ['west'], abstaining: ['south'], heights: { east: 70 } }));
  assert.deepEqual(Object.entries(states(members)), [['north', 'well'], ['east', 'behind'], ['south', 'abstains'], ['west', 'silent'], ['audit', 'well']]);
});

test('one member that reports a great height does not put the others behind, and most members do', () => {
  assert.deepEqual(new Set(Object.values(states(membersOf(status({ heights: { west: 1e9 } }))))), new Set(['well']));
  assert.equal(states(membersOf(status({ height: 10 }))).north, 'behind');
});

test('an observer does not judge the others by its old reports, but sees that it is behind itself', () => {
  const observing = (height) => membersOf(status({ validators: NAMES.slice(1), need: 2, heights: { east: 70 }, height }));
  assert.deepEqual(observing(80).map(({ state, height }) => [state, height]), [['well', 80], ['well', null], ['well', null], ['well', null]]);
  assert.equal(observing(10)[0].state, 'behind');
});

test('nobody leads who is away, or who has no quorum', () => {
  const leaders = (given) => membersOf(status(given)).filter(({ leads }) => leads).map(({ name }) => name);
  assert.deepEqual([{}, { away: ['east'] }, { away: ['south', 'west'] }].map(leaders), [['east'], [], []]);
});

test('if the own node is silent, nothing is known of the others', () => {
  const members = membersOf(status(), true);
  assert.deepEqual(states(members), { north: 'silent', east: 'unknown', south: 'unknown', west: 'unknown' });
  assert.ok(!members.some(({ leads }) => leads));
});

test('each member has a place of its own inside the map', () => {
  for (let count = 1; count <= 6; count += 1) {
    const places = ringOf(count);
    assert.equal(new Set(places.map(({ x, y }) => `${x} ${y}`)).size, count);
    assert.ok(places.flatMap(Object.values).every((share) => share >= 0 && share <= 100));
  }
});

test('calls of one kind are counted together, and refusals come first', () => {
  const calls = [['access.request', 1, 0], ['access.request/2', 2, 1]].map(([method, done, refused]) => ({ method, member: 'south', done, refused }));
  assert.deepEqual(deedsOf(calls).map(({ method, isRefused, count }) => [method, isRefused, count]), [['access.request', true, 1], ['access.request', false, 3]]);
});

test('a plot has gaps where the node was paused, and spans five minutes to an hour', () => {
  const now = 100 * HOUR_MS;
  const samples = [now - 20_000, now].map((time) => ({ time_ms: time, calls: 2, commit_ms: null, lag: 0 }));
  const since = (ms) => seriesOf({ started_ms: now - ms, now_ms: now, interval_ms: 10_000, samples }, 'calls');
  assert.deepEqual(since(20_000).values.slice(-4), [null, 2, null, 2]);
  assert.deepEqual([20_000, 600_000, 9 * HOUR_MS].map((ms) => since(ms).times.length), [31, 61, 361]);
});

test('the table sums the calls of a minute, and keeps its highest time and lag', () => {
  const samples = [[0, 1, 30, 0], [10_000, 2, null, 4], [60_000, 0, null, 0]].map(([time, calls, commit, lag]) => ({ time_ms: time, calls, commit_ms: commit, lag }));
  assert.deepEqual(minutesOf(samples).map(Object.values), [[60_000, 0, null, 0], [0, 3, 30, 4]]);
});

test('the search takes a block as the pages write it, and how a transaction begins', async () => {
  const { placeOf } = await import('../../../node/web/pages/network/blocks.js');
  const ids = ['abcdef01', 'abcdef02', '123456789012'].map((start) => start.padEnd(64, 'f'));
  globalThis.fetch = async (path) => Response.json({ matches: ids.filter((id) => id.startsWith(path.split('/').at(-1))) });
  const find = (typed) => placeOf({ kind: 'staff' }, typed);

  for (const typed of ['1204', 'Block 1,204', ' 1.204']) assert.deepEqual(await find(typed), ['block', '1204']);
  assert.deepEqual(await find('ABCD EF01'), ['transaction', ids[0]]);
  assert.deepEqual(await find('123456789012'), ['transaction', ids[2]]);
  await assert.rejects(find('abcdef'), { code: 'lookup.ambiguous' });
  await assert.rejects(find('Pia'), { code: 'lookup.malformed' });
  globalThis.fetch = async () => Response.json({ matches: [], pending: [ids[0]] });
  assert.deepEqual(await find('abcdef01'), ['transaction', ids[0]]);
});

test('advice links to the pages of the manual that it names', () => {
  const advice = 'see docs/operating/repair.md, A full disk; then upgrade (docs/upgrading.md)';
  const page = drawn(withLinks(advice));
  assert.equal(page.wording, advice);
  assert.deepEqual(page.all('a').map((link) => link.getAttribute('href')), ['/docs/operating/repair.md#:~:text=%23%20A%20full%20disk', '/docs/upgrading.md']);
});

test('the page of a pending transaction does not say that there is none', async (context) => {
  const lookUp = (problem) => {
    context.mock.method(globalThis, 'fetch', async () => new Response(JSON.stringify(problem), { status: 404 }));
    return receiptOf({ me: { kind: 'staff' } }, 'ab'.repeat(32));
  };
  assert.equal(await lookUp({ code: 'tx.not_found' }), null);
  await assert.rejects(lookUp({ code: 'tx.not_found', pending: true }), { code: 'tx.not_committed' });
});
