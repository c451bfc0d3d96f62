// The pages say what somebody has done for a patient, and who it was.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn } from './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadWords, loadWordsOf } = await load('words/words.js');
await loadWords('en', true);
const { Names } = await load('pages/names.js');

test('Sharing tells the consent of a former delegate from that of the patient', async () => {
  const { show } = await load('pages/allowed.js');
  const lists = ['practitioners', 'roles', 'care_teams', 'studies', 'purposes', 'categories', 'records', 'tags', 'actions', 'provisions'];
  const provision = { ...Object.fromEntries(lists.map((name) => [name, []])), effect: 'permit', period: {}, days: {} };
  const consents = ['did:key:daughter', null].map((delegate, at) =>
    ({ consent: `c-${at}`, kind: 'consent', status: 'active', time: '2026-03-02T12:00:00Z', provision: { ...provision, members: [['west', 'east'][at]] }, delegate }));
  globalThis.fetch = async () => Response.json({ protocol: { version: 6 }, time_ms: 0, consents, next: null, requests: [], treatments: [], studies: [] });
  const me = { kind: 'staff', did: 'did:key:son' };
  const names = new Names(me, [], new Map([['did:key:daughter', 'Grace']]));

  const opened = async (argument) => drawn(await show({ me, names, argument, patient: 'did:key:father', offers: () => false }));

  const [hers, his] = [await opened('west'), await opened('east')];
  assert.match(hers.textContent, /Grace decided this for you on/);
  assert.doesNotMatch(his.textContent, /decided/);

  await loadWordsOf('sharing');
  const list = await opened('');
  assert.match(list.all('[data-party=west]')[0].textContent, /decided by Grace/);
  assert.doesNotMatch(list.all('[data-party=east]')[0].textContent, /decided/);
});

test('Sharing warns of a letter that was hidden first with the exception for allergies, and then without it', async () => {
  const { show } = await load('pages/allowed.js');
  await loadWordsOf('sharing');
  const lists = ['practitioners', 'members', 'roles', 'care_teams', 'studies', 'purposes', 'categories', 'records', 'tags', 'actions', 'provisions'];
  const all = { ...Object.fromEntries(lists.map((name) => [name, []])), effect: 'permit', period: {}, days: {} };
  const patient = 'did:key:father';
  const consents = [[{ ...all, categories: ['allergy'] }], []].map((provisions, at) => ({
    consent: `x-${at}`, kind: 'exclusion', status: 'active', patient, time: `2026-03-0${at + 1}T12:00:00Z`, provision: { ...all, effect: 'deny', records: ['r-1'], provisions },
  }));
  const letter = { record: 'r-1', newest: 'r-1', category: 'document', custodian: 'north', time: '2026-03-01T10:00:00Z' };
  globalThis.fetch = async (path) => Response.json(path.startsWith('/v1/records/') ? letter
    : { protocol: { version: 6 }, time_ms: 0, consents, next: null, requests: [], treatments: [], studies: [] });
  const me = { kind: 'staff', did: 'did:key:son' };
  const opened = async (argument) => drawn(await show({ me, names: new Names(me, []), argument, patient, opened: new Map(), offers: () => false })).textContent;

  assert.match(await opened(''), /May hide an allergy/);
  assert.match(await opened('x-0'), /can also hide an allergy/);
});

test('a trail names a child to her parent, and says "You" to herself', async () => {
  const { history } = await load('pages/checked.js');
  const child = 'did:key:child';
  globalThis.fetch = async () => Response.json({ patients: [{ patient: child, name: 'Una Meyer' }], unanswered: [] });
  const line = { action: 'register-patient', said: {}, actor: child, patient: child, time: '2026-03-02T12:00:00Z' };

  for (const [did, expected] of [['did:key:mother', /as a patient\s*Una Meyer/], [child, /as a patient\s*You/]]) {
    const names = new Names({ kind: 'staff', did }, []);
    await names.lookPatients([child]);

    assert.match(drawn(history(names, child, [line])).textContent, expected);
  }
});

test('the desk sees each guardian, by code if the hospital has no name', async () => {
  await loadWordsOf('desk');
  const { guardianLines } = await load('pages/staff/desk_family.js');
  const until = '2036-03-02T12:00:00Z';
  const guardians = [{ guardian: 'did:key:mother', name: 'Pia Meyer', until }, { guardian: 'did:key:father', name: null, until }];

  assert.match(drawn(guardianLines({ guardians })).textContent, /here: Pia Meyer, until .*2036.*here: Person …father/);
  assert.deepEqual(guardianLines(null), []);
});

const GUARDIAN = 'did:key:father';
const RULES_ABOUT_A_GUARDIAN = [
  // The kind, the status, whom it names, and whether he may still have records erased.
  ['exclusion', 'active', GUARDIAN, false],
  ['exclusion', 'pending', GUARDIAN, false],
  ['exclusion', 'active', 'did:key:former', false],
  ['exclusion', 'ended', GUARDIAN, true],
  ['exclusion', 'active', 'did:key:other', true],
  ['consent', 'active', GUARDIAN, true],
];

/** The pages of a guardian at a node that has one rule and one record of his child. `sent` has all that is no GET. */
function asGuardian(kind, status, named) {
  const sent = [];
  globalThis.fetch = async (path, { method }) => {
    if (method !== 'GET') sent.push(path);
    return Response.json({
      protocol: { version: 8 },
      delegates: [{ delegate: GUARDIAN, scopes: ['read', 'consent'], attested_by: ['north'] }],
      former_dids: path.includes(GUARDIAN) ? ['did:key:former'] : undefined,
      consents: [{ kind, status, provision: { practitioners: [named] } }],
      records: [{ record: 'r-1', erasure: null }],
      next: null,
    });
  };
  const me = { kind: 'staff', did: GUARDIAN };
  return { sent, here: { me, names: new Names(me, []), patient: 'did:key:child', show() {} } };
}

test('a guardian whom an exclusion names is offered no erasure of a record', async () => {
  const { mayErase } = await load('pages/close_file.js');

  for (const [kind, status, named, isPermitted] of RULES_ABOUT_A_GUARDIAN) {
    assert.equal(await mayErase(asGuardian(kind, status, named).here), isPermitted, `${status} ${kind} of ${named}`);
  }
});

test('a guardian whom an exclusion names is refused before the chart is closed', async () => {
  await loadWordsOf('sharing');
  const { closing } = await load('pages/close_file.js');
  const { here, sent } = asGuardian('exclusion', 'active', GUARDIAN);
  const page = drawn(await closing(here, [], []));

  page.all('button')[0].happens('click');
  await page.all('button.grave')[0].happens('click');

  assert.match(document.getElementById('said').textContent, /you cannot have its records erased. Nothing was closed/);
  assert.deepEqual(sent, []);
});

test('an exclusion of everybody is said to bind only a guardian who was appointed after she signed it', async () => {
  const { unboundDelegates } = await load('pages/sharing/companions.js');
  const lists = ['practitioners', 'members', 'roles', 'care_teams', 'studies', 'purposes', 'actions', 'provisions'];
  const rule = { provision: Object.fromEntries(lists.map((name) => [name, []])), delegate: null, time: '2026-03-02T12:00:00.000Z' };
  const delegates = [{ delegate: 'son' }, { delegate: 'earlier', appointed: '2026-01-01T00:00:00.000Z' }, { delegate: 'later', appointed: '2026-06-01T00:00:00.000Z' }];
  const list = { delegates, readingDelegates: ['son', 'earlier', 'later'], restrictionsOf: () => [] };

  assert.deepEqual(unboundDelegates(list, [rule]), ['son', 'earlier']);
  assert.deepEqual(unboundDelegates(list, [{ ...rule, delegate: 'earlier' }]), ['son', 'earlier', 'later']);
});
