// What the pages say while a file lacks records of a hospital's own system, and how they go on when those arrive.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn } from './document.mjs';

const web = new URL('../../../node/web/', import.meta.url);
const load = (name) => import(new URL(name, web));
const { loadWords, loadWordsOf, time } = await load('words/words.js');
const { bundleOf } = await load('js/bundle.js');
const { arrivingRecords, gapLines, overviewOf } = await load('pages/gaps.js');
const { Names } = await load('pages/names.js');
await loadWords('en', true);
await loadWordsOf('chart');

const [EARLY, LATE] = ['2026-03-01T08:00:00.000Z', '2026-03-01T09:30:00.000Z'];
const PIA = 'did:key:pia';
const me = { kind: 'staff', member: 'north' };
const here = { me, patient: PIA, argument: '', offers: () => false, hospitals: { member: 'north' }, opened: new Map(), names: Object.assign(new Names(me, []), { lookPatients: () => [] }) };
const gap = (cause, types = [], more = {}) => ({ member: 'north', cause, types, ...more });
const EMPTY = { kinds: [], custodians: [], records: [] };
const answer = (overview) => { globalThis.fetch = async () => new Response(JSON.stringify(overview)); };

test('a gap names its hospital, its kinds and the age of the copy, also if its cause is unknown', () => {
  const [known, unknown] = gapLines(here, [gap('outdated', ['AllergyIntolerance'], { as_of: EARLY }), gap('of_the_future', ['Goal'])]);

  assert.match(known.textContent, new RegExp(`North.* in time.*concerns: Allergies\\. Its copy is from ${time(EARLY)}\\. Allergies may be missing`));
  assert.match(unknown.textContent, /^North.* has not given all records\. Ask that hospital\.$/);
});

test('a complete file says when its hospital last asked for allergies, and for the rest', () => {
  const copies = [{ member: 'north', as_of: { AllergyIntolerance: LATE, Condition: EARLY, Observation: LATE } }];
  const page = drawn(arrivingRecords(here, PIA, { ...EMPTY, ehr_copies: copies }, () => []));

  assert.equal(page.all('[role=alert]')[0].hidden, true);
  assert.match(page.wording, new RegExp(`allergies and medicines on ${time(LATE)}, and for other records on ${time(EARLY)}`));
});

test('unfinished searches, and the sensitive records that wait for them, are one notice', (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const incomplete = [gap('matching'), { ...gap('matching'), member: 'east' }, gap('in_doubt')];

  const [warning] = drawn(arrivingRecords(here, PIA, { ...EMPTY, incomplete }, () => [])).all('[role=alert]');

  assert.equal(warning.childElementCount, 1);
  assert.match(warning.textContent, /cannot say yet.*withholds records/);
});

test('a hospital that waits for others in its search is not said to be silent about its own records', (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] });

  const [warning] = drawn(arrivingRecords(here, PIA, { ...EMPTY, incomplete: [gap('matching')] }, () => [])).all('[role=alert]');

  assert.match(warning.textContent, /^North.* cannot say yet whether there are more records of this patient\. Allergies may be missing/);
  assert.match(warning.dataset.headline, /^North.* may find more records$/);
});

test('the records are drawn again when the copying ends, although another gap stays', async (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const first = { ...EMPTY, incomplete: [gap('copying'), gap('in_doubt')] };
  const page = drawn(arrivingRecords(here, PIA, first, ({ incomplete }) => [`gaps: ${incomplete.length}`]));
  document.body.append(page);
  context.after(() => page.remove());
  answer({ ...EMPTY, incomplete: [gap('in_doubt')] });

  context.mock.timers.tick(1000);
  while (page.wording.includes('still copying')) await new Promise(setImmediate);

  assert.match(page.wording, /withholds records.*gaps: 1/);
});

test('a reader of an outdated copy is offered the correction that arrives, although no count has changed', async (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const kinds = [{ category: 'allergy', count: 1 }];
  const page = drawn(arrivingRecords(here, PIA, { kinds, newest: 'r-old', incomplete: [gap('outdated')] }, ({ newest }) => [newest]));
  document.body.append(page);
  context.after(() => page.remove());
  page.lastChild.previousSibling.click();
  answer({ kinds, newest: 'r-new' });

  context.mock.timers.tick(1000);
  while (!page.all('[role=alert]')[0].hidden) await new Promise(setImmediate);

  assert.match(page.wording, /More records have arrived.*r-old/);
  page.all('button')[0].click();
  assert.equal(page.wording, 'r-new');
});

Object.defineProperty(document, 'visibilityState', { value: 'visible' });
const SHOWN = { kinds: [{ category: 'laboratory', count: 1 }], newest: 'r-old' };
const CORRECTED = { ...SHOWN, newest: 'r-new' };
for (const [name, event, afterMs, now, notice, requests] of [
  ['a return to the window after a correction', 'focus', 0, CORRECTED, /have changed/, 1],
  ['a return to the tab after a correction', 'visibilitychange', 0, CORRECTED, /have changed/, 1],
  ['another view after a correction', 'click', 0, CORRECTED, /have changed/, 1],
  ['use after a minute', 'pointermove', 60_000, CORRECTED, /have changed/, 1],
  ['use within a minute', 'pointermove', 1000, CORRECTED, /^$/, 0],
  ['a return after an unusable message', 'focus', 0, { ...SHOWN, incomplete: [gap('refused')] }, /have changed/, 1],
  ['a return to the same records', 'focus', 0, SHOWN, /^$/, 1],
  ['a return after the access has ended', 'focus', 0, { code: 'http.not_yours' }, /no longer have access/, 1],
  ['a return that fails for another reason', 'focus', 0, { code: 'http.busy' }, /may no longer be current/, 1],
]) {
  test(`an open chart says whether it is out of date, and draws nothing by itself: ${name}`, async (context) => {
    const view = document.createElement('button');
    view.dataset.view = 'timeline';
    const draw = context.mock.fn(() => [view]);
    const page = drawn(arrivingRecords(here, PIA, SHOWN, draw));
    document.body.append(page);
    context.after(() => page.remove());
    const later = Date.now() + afterMs;
    context.mock.method(Date, 'now', () => later);
    globalThis.fetch = context.mock.fn(async () => Response.json(now, { status: now.code ? 403 : 200 }));

    view.dispatchEvent(new document.defaultView.Event(event, { bubbles: true }));
    for (let turn = 0; turn < 20; turn += 1) await new Promise(setImmediate);

    assert.match(page.all('[role=alert]:not([hidden])').map((each) => each.wording).join(), notice);
    assert.deepEqual([fetch.mock.calls.length, draw.mock.calls.length], [requests, 1]);
  });
}

for (const name of ['my_records', 'take']) {
  test(`the page ${name} says that there are no records only if nothing is missing`, async () => {
    const { show } = await load(`pages/${name}.js`);
    answer(EMPTY);
    assert.match(drawn(await show(here)).wording, /There are no records yet/);

    answer({ ...EMPTY, incomplete: [gap('withheld')] });
    const { wording } = drawn(await show(here));
    assert.match(wording, /has withheld records/);
    assert.doesNotMatch(wording, /no records yet/);
  });
}

test('a file that a patient takes along says what it lacks', () => {
  const { meta } = bundleOf(PIA, [], [gap('lost', [], { records: ['r-1'] })]);

  assert.deepEqual([meta.tag[0].code, meta.extension[0].extension.map((each) => Object.values(each).join(' '))],
    ['SUBSETTED', ['member north', 'cause lost', 'record r-1']]);
  assert.equal('meta' in bundleOf(PIA, []), false);
});

test('Keep private does not say that nothing was found while the hospital copies, and then shows what has arrived', async (context) => {
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const { show } = await load('pages/private.js');
  let preview = { records: [], not_covered: [], incomplete: [gap('copying')] };
  const others = { ...EMPTY, member: 'north', present_member: 'north', consents: [], protocol: { version: 4 } };
  globalThis.fetch = async (address) => new Response(JSON.stringify(String(address).includes('sensitive-records') ? preview : others));
  const page = drawn(await show({ ...here, me: { ...me, did: PIA }, offers: () => true }));
  document.body.append(page);
  context.after(() => page.remove());
  assert.match(page.wording, /is still copying/);
  assert.doesNotMatch(page.wording, /No record was found/);

  preview = { records: [{ record: 'r-1', custodian: 'north', category: 'condition', topics: ['HIV'] }], not_covered: [] };
  context.mock.timers.tick(1000);
  while (!page.all('.topics details').length) await new Promise(setImmediate);

  assert.match(page.wording, /1 diagnosis/);
  assert.doesNotMatch(page.wording, /is still copying/);
});

test('a possible match has one notice, which names the hospital of the other chart', async () => {
  const incomplete = [gap('possible_match'), gap('possible_match')];
  globalThis.fetch = async () => Response.json({ charts: [{ patient: PIA, member: 'north', overview: { ...EMPTY, incomplete } }], possible_at: ['east'] });
  const overview = await overviewOf({ me: { ...me, kind: 'practitioner', isByLogin: true, headers: {} } }, PIA);

  assert.match(drawn(gapLines(here, overview.incomplete)).wording, /^A chart at East[^.]*\. Ask your registration desk to check it\. Allergies may be missing\.$/);
});

test('a file says in a plain line that no other hospital was asked', () => {
  const page = drawn(arrivingRecords(here, PIA, { ...EMPTY, asked_nobody: true }, () => []));

  assert.equal(page.all('[role=alert]')[0].hidden, true);
  const [note] = page.all('p.soft');
  assert.match(note.wording, /^No other hospital was asked/);
  assert.equal(note.parentElement.hidden, false);
});

test('a chart names the hospitals that were not asked, without an alert', () => {
  const page = drawn(arrivingRecords(here, PIA, { ...EMPTY, not_asked: ['east', 'west'] }, () => []));

  assert.equal(page.all('[role=alert]')[0].hidden, true);
  assert.match(page.all('p.soft')[0].wording, /^This page does not look for other charts of this patient at East.* and West/);
});

test('Keep private lists the unchecked records that a topic hides too, and calls a letter with results a document', async () => {
  const { show } = await load('pages/private.js');
  const letter = { record: 'r-1', custodian: 'north', category: 'laboratory', categories: ['laboratory', 'document'], topics: ['MH'] };
  const preview = { records: [letter], unchecked: [{ record: 'r-2', custodian: 'north', category: 'medication', topics: [] }], not_covered: [] };
  const others = { ...EMPTY, member: 'north', present_member: 'north', consents: [], protocol: { version: 4 } };
  globalThis.fetch = async (address) => Response.json(String(address).includes('sensitive-records') ? preview : others);

  const page = drawn(await show({ ...here, me: { ...me, did: PIA }, offers: () => true }));

  assert.match(page.wording, /Mental health.*1 document.*1 medicine/);
  assert.match(page.all('#unchecked')[0].textContent, /1 medicine/);
});
