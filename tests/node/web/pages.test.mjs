// What the pages say of a patient's trail and consents, drawn from what a node answers.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn, withRowsOpen } from './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const web = new URL('../../../node/web/', import.meta.url);
const load = (name) => import(new URL(name, web));
const { loadMoreWords, loadWords, loadWordsOf } = await load('words/words.js');
const { Names } = await load('pages/names.js');
await loadWords('en');
await loadMoreWords();
await loadWordsOf('home');
await loadWordsOf('sharing');

const [PIA, BEN] = ['did:key:pia', 'did:key:ben'];
const NORTH = { member: 'north', name: 'North Hospital' };
const LINE = {
  action: 'read', outcome: 'ok', state: 'served', actor: BEN, actor_name: 'Dr Ben Osei', actor_role: 'physician', member: 'north',
  patient: PIA, record: 'r-1', category: 'laboratory', purpose: 'TREAT', emergency: false, time: '2026-05-01T10:00:00Z', count: 1,
};
const PROVISION = {
  practitioners: [], members: ['north'], roles: [], care_teams: [], studies: [], categories: [], records: [], tags: [], provisions: [],
  days: { start: null, end: null }, period: { start: null, end: null },
};
const { privateKey: signing } = await crypto.subtle.generateKey('Ed25519', false, ['sign']);

const PIA_AT_SOUTH = 'did:key:pia-at-south';
const TWO_CHARTS = { charts: [], activated: [{ member: 'south', patient: PIA_AT_SOUTH, copies: [], to_copy: [], to_revoke: [], uncopyable: [] }] };
const ONE_CHART = { '/v1/patient-files/own': { charts: [], activated: [] } };
const EMPTY_CHART = { cases: [], consents: [], kinds: [], records: [], requests: [], treatments: [] };

/**
 * Draw a page for Pia, who has two charts. `answers` has what the node answers for each address without its query, or makes it.
 * `answers.atSouth` has the lists of her second chart.
 */
async function page(name, answers, more = {}) {
  globalThis.fetch = async (path) => {
    const [place, query] = path.split('?');
    if (decodeURIComponent(path).includes(PIA_AT_SOUTH)) return Response.json({ ...EMPTY_CHART, ...answers.atSouth });
    const found = { '/v1/patient-names/show': { patients: [], unanswered: [] }, '/v1/members': { members: [] }, '/v1/cases': { cases: [] }, '/v1/treatments': { treatments: [] }, '/v1/patient-files/own': TWO_CHARTS, [`/v1/people/${BEN}`]: { role: 'physician', member: 'north' }, ...answers }[place];
    const answer = typeof found === 'function' ? found(new URLSearchParams(query)) : found;
    return answer instanceof Response ? answer : new Response(JSON.stringify(answer));
  };
  // Staff sign no requests, which are no matter here.
  const me = { kind: 'staff', did: PIA, member: 'north', signing };
  const { show } = await load(`pages/${name}.js`);
  return withRowsOpen(drawn(await show({ me, names: new Names(me, [NORTH]), hospitals: { member: 'north', hospitals: [NORTH] }, patient: PIA, argument: '', offers: () => true, ...more })));
}

const status = { time_ms: Date.parse('2026-05-02'), protocol: { version: 1 } };
const listing = (...lines) => ({ '/v1/looks': { looks: lines.map((line) => ({ origin: 'ledger', ...line })), next: null, patients: [PIA, PIA_AT_SOUTH], logs: [] } });
const nobody = { '/v1/treatments': { treatments: [] }, [`/v1/people/${PIA}`]: { member: 'north', delegates: [] }, [`/v1/research/${PIA}`]: { rule: null, studies: [] } };
/** The sentences of a rule, as previews and opened rows have them. */
async function said(provision, kind = 'exclusion', more = {}) {
  const { ruleLines } = await load('pages/sharing/sentences.js');
  const rule = { kind, status: 'active', charts: [PIA], ...more, provision: { ...PROVISION, ...provision } };
  return drawn(ruleLines({ me: {}, names: new Names({}, [NORTH]), patient: PIA }, { account: { charts: [PIA] } }, rule)).textContent;
}

test('a patient is sent to the hospital that has her other chart, and not to the one that knows of it', async () => {
  const gapAt = (member) => [{ member, cause: 'linked', types: [] }];
  const answers = {
    '/v1/records': { kinds: [], incomplete: gapAt('north') },
    '/v1/patient-files/own': { charts: [{ member: 'south', status: 'unclaimed' }] },
    '/v1/status': { member: 'north' },
  };
  globalThis.fetch = async (path) => new Response(JSON.stringify(answers[path.split('?')[0]]));
  const { personOverview } = await load('pages/matched_charts.js');
  const overview = await personOverview({ kind: 'staff', did: PIA }, { patient: PIA, overview: 'true' });
  assert.deepEqual(overview.incomplete, gapAt('south'));

  globalThis.fetch = async (path) => Response.json({ kinds: [] }, { status: path.startsWith('/v1/records') ? 200 : 500 });
  const unsure = await personOverview({ kind: 'staff', did: PIA, member: 'north' }, { patient: PIA, overview: 'true' });
  assert.deepEqual(unsure.incomplete, [{ member: 'north', cause: 'unreachable', types: [] }]);
});

test('the scope of matched charts is what the consents cover in each of them, in any order', async () => {
  const { personOverview } = await load('pages/matched_charts.js');
  async function joined(...overviews) {
    const charts = overviews.map((overview, place) => ({ patient: `did:key:${place}`, member: 'north', overview: overview && { kinds: [], ...overview } }));
    globalThis.fetch = async () => Response.json({ charts });
    const { scope, widestScope } = await personOverview({ kind: 'practitioner', did: BEN, signing, signingPublic: new Uint8Array(32) }, { patient: PIA, overview: 'counts' });
    return [scope, widestScope];
  }
  const [narrow, wide] = [{ scope: ['laboratory'] }, { scope: ['allergy', 'laboratory'] }];

  assert.deepEqual(await joined(narrow, wide), [['laboratory'], ['laboratory', 'allergy']]);
  assert.deepEqual(await joined(wide, narrow), [['laboratory'], ['allergy', 'laboratory']]);
  assert.deepEqual(await joined({}, narrow), [['laboratory'], 'all']);
  assert.deepEqual(await joined(narrow, null), [['laboratory'], ['laboratory']]);
  assert.deepEqual(await joined({}, {}), [undefined, 'all']);
});

test('she is warned if a new consent has not reached a chart that the page has promised', async () => {
  const { extendNewConsent } = await load('pages/own_charts.js');
  const here = { me: { kind: 'staff', did: PIA }, patient: PIA };
  const granted = { events: [['consent.granted', new Uint8Array(32), null, null]] };
  function warning(ownCharts, proof, promised) {
    globalThis.fetch = async () => Response.json(ownCharts);
    return extendNewConsent(here, proof, promised);
  }
  const suspended = { charts: [{ member: 'south', status: 'unclaimed' }], activated: [] };
  const withoutCopy = { charts: [], activated: [{ ...TWO_CHARTS.activated[0], to_copy: ['c-1'] }] };

  assert.match(await warning(suspended, granted, [PIA, PIA_AT_SOUTH]), /may not cover your records at other hospitals/);
  assert.match(await warning(withoutCopy, { events: [] }, [PIA, PIA_AT_SOUTH]), /may not cover your records at other hospitals/);
  assert.equal(await warning(suspended, granted, [PIA]), '');
  assert.equal(await warning(TWO_CHARTS, granted, [PIA, PIA_AT_SOUTH]), '');
});

test('a hospital that the log knows only by its id is shown by its name', async () => {
  const { staffMember } = await load('pages/looks.js');
  const nameOf = (actor) => staffMember(new Names({}, [NORTH]), { member: 'south', actor, actor_name: actor, source: 'caretrace-offices' }).name;
  assert.deepEqual(['north', 'eva'].map(nameOf), ['North Hospital', 'eva']);
});

test('an exclusion of some records is not shown as one of all', async () => {
  assert.match(await said({}), /may not read your records through CareTrace\./);
  assert.match(await said({ categories: ['genetics'] }), /may not read your genetic results through CareTrace\./);
  for (const part of [{ records: ['r-1'] }, { tags: ['ab'] }, { days: { start: '2026-01-01', end: null } }]) {
    assert.match(await said(part), /may not read a part of your records through CareTrace\./);
  }
});

test('a consent says that it is not for treatment', async () => {
  assert.match(await said({ purposes: ['HPAYMT'] }, 'consent'), /Purpose: Payment/);
  assert.doesNotMatch(await said({ purposes: ['TREAT'] }, 'consent'), /More conditions|Purpose|emergency/);
});

const NONE = { ...PROVISION, members: [] };
const DENY = { ...NONE, effect: 'deny' };

test('each condition of a consent or an exclusion is in its sentences', async () => {
  const permit = { ...NONE, effect: 'permit', members: ['west'] };
  for (const [provision, kind, expected, more] of [
    [{}, 'consent', /^Everybody who works at North Hospital may read all/],
    [{ provisions: [{ ...DENY, categories: ['genetics'] }] }, 'consent', /may read a part of your records.Except: genetic results/],
    [{ provisions: [{ ...DENY, tags: ['ab'], labels: ['PSY'] }] }, 'consent', /a part of your records.Except: PSY/],
    [{ provisions: [{ ...DENY, members: ['north'], categories: ['note'] }] }, 'consent', /a part of your records.*More conditions apply/],
    [{ categories: ['imaging'], days: { start: '2020-01-01' } }, 'consent', /some of your scans with their reports.Only records from 1 Jan 2020 on/],
    [{ actions: ['read', 'share'] }, 'consent', /also permits keeping copies.Each person at most 3 times/, { uses: 3 }],
    [{ ...DENY, provisions: [permit] }, 'consent', /^Everybody who works at West Hospital may read all/],
    [{ ...DENY, provisions: [permit, permit] }, 'consent', /rules that this page cannot describe/],
    [{ ...DENY, provisions: [permit] }, 'exclusion', /may not read your records.*Except: Everybody who works at West Hospital/],
    [{ actions: ['share'] }, 'exclusion', /This does not stop reading.Until you end it/],
    [{ purposes: ['HRESCH'], categories: ['note'] }, 'exclusion', /not read for certain purposes.Purpose: ResearchOnly visits and notes/],
    [{ categories: ['laboratory'], tags: ['ab'], labels: ['HIV'] }, 'exclusion', /a part of your records.*Only laboratory results.*labels: HIV/],
  ]) assert.match(await said({ effect: kind === 'consent' ? 'permit' : 'deny', ...provision }, kind, more), expected);
});

test('an exclusion names a whole topic as the patient chose it, and a part of one by its code', async () => {
  const labels = ['MH', 'PSY', 'PSYTHPN', 'EMOTDIS', 'ETH'];
  assert.match(await said({ tags: ['ab'], labels }), /labels: Mental health, ETHUntil/);
});

test('a relative does not look like the staff of the hospital that has registered them', () => {
  const names = new Names({ did: PIA }, [NORTH], new Map([['did:key:uma', 'Uma']]));
  names.learn([LINE, { actor: 'did:key:uma', member: 'north' }, { actor: 'did:key:tim', member: 'north' }]);
  assert.deepEqual([BEN, 'did:key:uma', 'did:key:tim'].map((did) => names.person(did).about),
    ['North Hospital, physician', 'Registered at North Hospital', 'Registered at North Hospital']);
});

test('a person who is left out or excluded is not said to be let in, unless another consent lets them', async () => {
  const made = (consent, provision, kind = 'consent') => ({ consent, kind, status: 'active', provision: { ...PROVISION, effect: 'permit', actions: ['read'], ...provision } });
  const without = made('c-1', { provisions: [{ ...DENY, practitioners: [BEN] }] });
  const [other, exclusion] = [made('c-2', { members: [], roles: ['north/physician'] }), made('x-1', { ...DENY, practitioners: [BEN] }, 'exclusion')];
  const shown = (name, consents, argument = '') => page(name, {
    ...nobody, ...ONE_CHART, '/v1/status': status, '/v1/consents': { consents }, ...listing(LINE),
    [`/v1/people/${BEN}`]: { name: 'Dr Ben Osei', role: 'physician', member: 'north' },
  }, { argument }).then((drawing) => drawing.textContent);
  assert.match(await shown('allowed', [without], 'north'), /All your recordsExceptDr Ben OseiUntilNo end date/);
  assert.match(await shown('allowed', [without, other], 'north'), /Dr Ben Osei may still read, because of another consent/);
  assert.match(await shown('allowed', [other], BEN), /Block now/);
  assert.match(await shown('allowed', [other, exclusion], 'north'), /ExceptDr Ben Osei/);
  for (const consents of [[without], [other, exclusion]]) {
    assert.match(await shown('allowed', consents, BEN), /Dr Ben Osei (no longer has access|has no access|may not read your records)/);
    assert.doesNotMatch(await shown('seen', consents), /stop sharing/);
  }
});

test('who may only keep copies is not said to read', async () => {
  assert.match(await said({ actions: ['read', 'share'] }, 'consent'), /may read all your records/);
  assert.match(await said({ actions: ['share'] }, 'consent'), /North Hospital may keep.*This does not let them read/);
});

test('who may read without a consent is named where the page says who may read', async () => {
  const allowed = (more) => page('allowed', { ...nobody, '/v1/status': status, '/v1/consents': { consents: [] }, ...more })
    .then((drawing) => drawing.wording);
  assert.match(await allowed({}), /Nobody may read your records now/);
  const delegates = [{ delegate: 'did:key:tim-tim', scopes: ['consent'] }, { delegate: 'did:key:uma-uma', scopes: ['read'] }];
  const helped = await allowed({ [`/v1/people/${PIA}`]: { member: 'north', delegates }, '/v1/people/did:key:uma-uma': { member: 'north' } });
  assert.match(helped, /Person …ma-uma +Your North Hospital records, including hidden ones/);
  assert.doesNotMatch(helped, /Nobody may read|ma-tim/);
  const research = { rule: { status: 'set' }, studies: [{ study: 's-1' }] };
  assert.match(await allowed({ [`/v1/research/${PIA}`]: research }), /Can read +Research 1 study/);
  const treatments = [{ member: 'north', status: 'active', reason: 'inpatient', start: '2026-05-01', end: '2026-05-09' }];
  const planned = { ...treatments[0], status: 'pending', start: '2026-07-01', end: '2026-07-09' };
  const treated = await allowed({ '/v1/treatments': { treatments }, atSouth: { treatments: [planned, { ...treatments[0], member: 'east' }] } });
  assert.deepEqual(treated.match(/(North|East)(?= Hospital +Says it treats)/g), ['North', 'East']);
  assert.doesNotMatch(treated, /Nobody may read|Jul/);
});

test('a patient can answer a request whose receipt the hospital no longer keeps', async () => {
  const request = {
    request: 'w-1', patient: PIA_AT_SOUTH, practitioner: BEN, actor_name: 'Dr Ben Osei', actor_role: 'physician', member: 'north', categories: [],
    until: LINE.time, transaction: 'ab', words: null, purpose: 'HRESCH',
  };
  const gone = () => new Response('{"code": "history.incomplete"}', { status: 503 });
  const drawing = await page('allowed', {
    ...nobody, '/v1/status': { ...status, protocol: { version: 2 } }, '/v1/consents': { consents: [] },
    '/v1/requests': { requests: [] }, atSouth: { requests: [request] }, '/v1/transactions/ab/receipt': gone,
  });
  assert.match(drawing.all('article')[0].textContent, /Dr Ben Osei asks to read all your records.*Purpose: Research.*Only for your records at South Hospital/);
});

const own = { [`/v1/people/${PIA}`]: { member: 'north', delegates: [] }, '/v1/consents': { consents: [] }, '/v1/cases': { cases: [] } };

test('a patient can stop those who may read now, and sees since when others may not', async () => {
  const seen = async (more, line = {}) => {
    const consents = more ? [{ consent: 'c-1', kind: 'consent', status: 'active', provision: PROVISION, ...more }] : [];
    const answers = { ...own, '/v1/status': status, '/v1/consents': { consents }, ...listing({ ...LINE, ...line }) };
    const [card] = (await page('seen', answers)).all('article');
    return [card.all('.stop').length, card.all('.allow').length, card.wording];
  };
  const revoked = { status: 'revoked', ended: '2026-05-03T10:00:00Z' };
  const refused = { state: 'denied', code: 'consent.denied' };
  assert.deepEqual((await seen({})).slice(0, 2), [1, 0]);
  const [stops, , said] = await seen(revoked);
  assert.equal(stops, 0);
  assert.match(said, /You no longer allow this. It ended on 3 May 2026/);
  assert.deepEqual((await seen(null, { emergency: true })).slice(0, 2), [0, 0]);
  assert.match((await seen(revoked, { ground: 'treatment' })).join(), /^1,0,(?!.*no longer).*In a treatment that the hospital has declared/);
  assert.deepEqual((await seen(revoked, refused)).slice(0, 2), [0, 1]);
  assert.deepEqual((await seen({ provision: { ...PROVISION, actions: ['share'] } })).slice(0, 2), [0, 0]);
  assert.match((await seen({ kind: 'exclusion' }, refused)).join(), /^0,0,.*You have blocked this person/);
  assert.match((await seen(null, { emergency: true }))[2], /In an emergency, without asking you/);
  const hiding = (members) => ({ kind: 'exclusion', provision: { ...DENY, members, tags: ['ab'] } });
  assert.match((await seen(hiding([]), refused))[2], /Approving does not open what you hide/);
  assert.doesNotMatch((await seen(hiding(['west']), refused))[2], /does not open/);
  const later = { time: '2026-05-02T10:00:00Z' };
  assert.match((await seen(later, refused))[2], /You have given them access since/);
  // These consents do not let them read what was refused.
  for (const other of [{ time: '2026-04-01T10:00:00Z' }, { ...later, provision: { ...PROVISION, categories: ['imaging'] } }]) {
    assert.deepEqual((await seen(other, refused)).slice(0, 2), [0, 1]);
  }
  // To let them in would not help.
  const [, allows, erased] = await seen(null, { state: 'denied', code: 'record.erased' });
  assert.equal(allows, 0);
  assert.doesNotMatch(erased, /You had not allowed it/);
});

test('a refused opening that two hospitals have logged is one row, and only a blocked reader gets a red one', async () => {
  const attempt = { ...LINE, origin: 'ehr', source: 'caretrace-offices', action: 'open-blocked', outcome: 'failed', purpose: 'south', line: 'a', seal: null };
  const lines = [attempt, { ...attempt, member: 'south' }, { ...attempt, action: 'open-without-access', purpose: 'east' }];
  const rows = (await page('seen', { ...own, '/v1/status': status, ...listing(...lines) })).all('article');
  assert.deepEqual(rows.map((row) => row.all('.red').length), [1, 0]);
  assert.match(rows[0].wording, /Tried to read, and was refused.*From the log of South Hospital/);
  assert.match(rows[1].wording, /Had no access, and saw no record East Hospital, physician/);
});

test('a read in a wrong chart names the reader\'s hospital, not the one that reports it', async () => {
  const what = 'record, while it was in another file, as staff of east';
  const read = { ...LINE, origin: 'ehr', source: 'caretrace-offices', action: 'read-misfiled', outcome: 'ok', what, line: 'a', seal: null };
  const [row] = (await page('seen', { ...own, '/v1/status': status, ...listing(read) })).all('article');
  assert.match(row.wording, /East Hospital, physician/);
});

test('a refused opening that the ledger has as a refused read is one row', async () => {
  const read = { ...LINE, origin: 'ledger', member: 'south', action: 'read', state: 'denied', code: 'consent.denied', outcome: 'refused' };
  const notice = { ...LINE, origin: 'ehr', source: 'caretrace-offices', action: 'open-without-access', outcome: 'failed', purpose: 'south', line: 'a', seal: null };
  const cameOf = async (...lines) => (await page('seen', { ...own, '/v1/status': status, ...listing(...lines) })).all('article').map((row) => row.getAttribute('data-came'));
  assert.deepEqual(await cameOf(read, notice), ['refused']);
  assert.deepEqual(await cameOf(read, { ...notice, actor_name: 'Nora Berg' }), ['refused', 'noAccess']);
});

test('a daily entry says what was shown, and the first page does not count a script', async () => {
  const shown = { ...LINE, origin: 'ehr', source: 'caretrace-offices', purpose: 'logged once a day', what: 'request for a correction', line: 'a', seal: null,
    action: 'read', outcome: 'ok', actor_name: 'olga', actor_role: 'operator' };
  const [row] = (await page('seen', { ...own, '/v1/status': status, ...listing(shown) })).all('article');
  assert.match(row.wording, /Was shown: your request for a correction/);
  const headlineWith = async (newest) => (await home({ '/v1/looks/summary': { groups: [{ newest, count: 1, records: {} }], complete: true, patients: [PIA], logs: [] } })).wording;
  const exported = { ...shown, what: 'chart in the EHR, as an export' };
  assert.match(await headlineWith(shown), /No person read/);
  assert.match(await headlineWith(exported), /olga/);
  assert.match(await headlineWith({ ...exported, actor_role: 'program' }), /No person read/);
});

test('an operator who states a reader\'s name does not vanish behind the read', async () => {
  const { withSameReads } = await load('js/looks.js');
  const isSame = (role) => 'same' in withSameReads([{ ...LINE, origin: 'ehr', action: 'read', outcome: 'ok', actor_name: 'Ben', actor_role: role }], [LINE], () => 'Ben')[0];
  assert.deepEqual(['physician', 'operator'].map(isSame), [true, false]);
});

test('the patient is no stranger to her carer', async () => {
  const read = { ...LINE, origin: 'ledger', actor: PIA, actor_name: null };
  const summary = { groups: [{ newest: read, count: 1, records: {} }], complete: true, patients: [PIA], logs: [] };
  for (const [name, said] of [['seen', /Visits by the patient or by you/], ['home', /No person read/]]) {
    const { wording } = await page(name, { ...own, '/v1/status': status, ...listing(read), '/v1/looks/summary': summary }, { me: { kind: 'staff', did: 'did:key:eva' } });
    assert.match(wording, said);
    assert.doesNotMatch(wording, /Person …/);
  }
});

const home = (answers) => page('home', {
  ...nobody, ...own, '/v1/status': status, '/v1/records': { records: [] }, [`/v1/people/${PIA}/represented`]: { patients: [] },
  '/v1/looks/summary': { groups: [], complete: true, patients: [PIA], logs: [] },
  '/v1/messages/list': { messages: [], unanswered: [] }, ...answers,
});

test('the first page has a recall first and for 30 days, an answer until it is seen, and names a silent hospital', async () => {
  const message = (kind, days, more) => ({ kind, hospital: 'north', patient: PIA, time: new Date(Date.now() - days * 86_400_000).toISOString(), ...more });
  const messages = [message('complaint', 1, { author: PIA, is_new: true }), message('erasure', 1, { author: PIA }), message('recall', 29),
    message('recall', 31, { hospital: 'south' })];
  const drawing = await home({ '/v1/messages/list': { messages, unanswered: ['south'] } });
  assert.match(drawing.all('.tasks li').map(({ wording }) => wording).join('|'),
    /^Recall: [^|]*North Hospital[^|]*\|North Hospital has answered a request.\|Messages may be missing[^|]*South Hospital.$/);
});

test('a recall in an activated chart is about her, and one for her child names the child', async () => {
  const recall = (patient) => ({ kind: 'recall', hospital: 'south', patient, is_new: true });
  const drawing = await home({
    '/v1/messages/list': { messages: [recall(PIA_AT_SOUTH), recall('did:key:tom')], unanswered: [] },
    '/v1/patient-names/show': { patients: [{ patient: 'did:key:tom', name: 'Tom Lind' }], unanswered: [] },
  });
  assert.deepEqual(drawing.all('[data-news=recall]').map(({ wording }) => wording.split(':')[0]), ['Recall', 'About Tom Lind']);
});

test('the first page tells of a file that may be hers', async () => {
  const messages = [{ kind: 'other-file', hospital: 'north', patient: PIA, time: '2026-05-01T10:00:00Z', is_new: true }];
  assert.match((await home({ '/v1/messages/list': { messages, unanswered: [] } })).all('[data-news=other-file]')[0].wording, /health record/);
});

test('the first page leaves views of the list of records to Activity', async () => {
  const listing = (actor) => ({ count: 1, records: {}, newest: {
    origin: 'ledger', member: 'north', patient: PIA, actor, action: 'list-records', state: 'done', time: '2026-05-01T10:00:00Z' } });
  const drawing = await home({ '/v1/looks/summary': { groups: [listing('north'), listing(BEN)], complete: true, patients: [PIA], logs: [] } });
  assert.match(drawing.wording, /No person read your records/);
  assert.equal(drawing.all('[data-came]').length, 0);
});

test('the first page does not tell a delegate that nobody has read, if a part of the list is withheld from him', async () => {
  const drawing = await home({ '/v1/looks/summary': { groups: [], complete: true, withheld: true, patients: [PIA], logs: [] } });
  assert.match(drawing.wording, /list is not complete/);
});

test('a patient sees on the first page that somebody wants to replace their key', async () => {
  const alarms = async (recovery) => (await home({ [`/v1/people/${PIA}`]: { delegates: [], recovery } })).all('.alarm');
  const [alarm] = await alarms({ parties: [BEN], under_way: [{ started_by: BEN }] });
  assert.match(alarm.textContent, /Somebody wants to replace your sign-in/);
  assert.equal(alarm.all('a')[0].getAttribute('href'), '#recovery');
  assert.deepEqual(await alarms({ parties: [BEN], under_way: [] }), []);
});

test('the first page names who has access, and what was added this week', async () => {
  const made = (provision, more) => ({ kind: 'consent', status: 'active', provision: { ...NONE, effect: 'permit', ...provision }, ...more });
  const consents = [made({ practitioners: [BEN] }), made({ members: ['east'] }, { status: 'revoked' }), made({ members: ['west'], actions: ['share'] })];
  const atSouth = { consents: [made({ roles: ['south/nurse'] })] };
  const records = [0, 1, 9].map((days) => ({ record: `r-${days}`, category: 'laboratory', time: new Date(Date.now() - days * 86_400_000).toISOString() }));
  const drawing = await home({ atSouth, '/v1/consents': { consents }, '/v1/records': { records }, [`/v1/people/${BEN}`]: { name: 'Dr Ben Osei' } });
  assert.match(drawing.wording, /New this week *Laboratory results +No person read.*Sharing +Dr Ben Osei and South Hospital +Messages/);
  assert.match((await home({})).wording, /No record was added.*You share with nobody/);
});

test('the first page has a letter that is older than the many records that were made from it', async () => {
  const added = (record, category) => ({ record, category, time: new Date().toISOString(), waits_until: '2100-01-01T00:00:00Z' });
  const results = { records: Array.from({ length: 50 }, (_, i) => added(`r-${i}`, 'laboratory')), next: 'older' };

  const drawing = await home({ '/v1/records': (query) => (query.get('before') === 'older' ? { records: [added('r-letter', 'document')] } : results) });

  assert.deepEqual(drawing.all('#new a').map(({ wording }) => wording), ['Letters and documents', 'Laboratory results']);
});

const excluding = (what, status = 'active') => [{ kind: 'exclusion', status, provision: { ...PROVISION, ...what } }];
for (const [what, about, rules, isNamed] of [
  ['an ordinary result', {}, [], true],
  ['a result that waits for a clinician', { waits_until: '2026-05-04T10:00:00Z' }, [], false],
  ['a result that may repeat a hidden one', {}, excluding({ records: ['r-2'] }), false],
  ['a result of a hidden kind', {}, excluding({ categories: ['laboratory'] }), false],
  ['a result that may be of hidden days', {}, excluding({ days: { start: '2026-01-01' } }), false],
  ['a result whose exclusions are unknown', {}, null, false],
  ['a result that she no longer hides', {}, excluding({ records: ['r-1'] }, 'revoked'), true],
  ['a result of a patient who blocks somebody', {}, excluding({ members: ['south'] }), true],
]) {
  test(`the first page ${isNamed ? 'reads the title' : 'gives only the kind'} of ${what}`, async () => {
    const { newRecords } = await load('pages/activity/new_records.js');
    const here = { me: { did: PIA }, patient: PIA, verify: () => new Promise(() => {}) };

    const list = newRecords(here, [{ record: 'r-1', category: 'laboratory', ...about }], rules);

    assert.equal('naming' in list.dataset, isNamed);
  });
}

test('the first page opens no genetic result, and none whose label her hospital does not explain', async () => {
  const { withoutSensitive } = await load('pages/records/new_names.js');
  const [plain, ...others] = [{}, { categories: ['laboratory', 'genetics'] }, { tags: ['00'] }].map((more) => ({ patient: PIA, category: 'laboratory', tags: [], ...more }));
  globalThis.fetch = async () => Response.json({}, { status: 404 });

  assert.deepEqual(await withoutSensitive({ me: { kind: 'staff' }, network: {} }, [[plain, ...others]]), [[plain]]);
});

test('a study takes no place of a person on the first page', async () => {
  const look = (actor, day, more) => ({ count: 1, records: {}, newest: { ...LINE, origin: 'ledger', actor, actor_name: actor.slice(-2), time: `2026-05-0${day}T10:00:00Z`, ...more } });
  const groups = [look('did:key:Re', 9, { action: 'export-for-study', state: 'done' }), ...['Al', 'Bo', 'Cy', 'Di'].map((name, i) => look(`did:key:${name}`, 8 - i))];
  const drawing = await home({ '/v1/looks/summary': { groups, complete: true, patients: [PIA], logs: [] } });
  assert.match(drawing.wording, /4 people looked/);
  assert.deepEqual(drawing.all('#lookers a').map(({ dataset }) => dataset.came), ['read', 'read', 'read', 'read', 'exported']);
});

test('a consent to a study ends with the study at the latest', async () => {
  const { periodFor } = await load('pages/sharing/sentences.js');
  const names = { study: (id) => (id === 's-1' ? { end: '2027-11-04T00:00:00Z' } : undefined) };
  const endOf = (recipient, end) => periodFor(names, recipient, { kind: 'consent', provision: { ...PROVISION, period: { start: null, end } } }).end;
  assert.deepEqual([endOf('s-1', null), endOf('s-1', '2026-12-01T00:00:00Z'), endOf('north', null)], ['2027-11-04T00:00:00Z', '2026-12-01T00:00:00Z', null]);
});

test('the first page names every reader of a week, but not the desk', async () => {
  const staff = (name, day, more) => ({ count: 1, records: {}, newest: {
    origin: 'ehr', member: 'north', patient: PIA, actor: name, actor_name: name, action: 'read', outcome: 'ok', time: `2026-05-0${day}T10:00:00Z`, ...more } });
  const groups = [staff('operator', 9, { source: 'caretrace-offices', actor_role: 'desk' }), ...['Ada', 'Bo', 'Cy', 'Di', 'Ed'].map((name, i) => staff(name, 8 - i))];
  const drawing = await home({ '/v1/looks/summary': { groups, complete: true, patients: [PIA], logs: [] } });
  assert.deepEqual(drawing.all('[data-came] strong').map(({ textContent }) => textContent), ['Ada', 'Bo', 'Cy', 'Di']);
  assert.match(drawing.all('.also')[0].wording, /^1 more +Ed$/);
});

test('a parent sees on their own first page that a request about their child waits', async () => {
  const until = (days) => new Date(Date.now() + days * 86_400_000).toISOString();
  const patients = [['tom', 2, 1], ['kim', 0, 1], ['ole', 1, -1]].map(([name, requests, days]) => ({ patient: `did:key:${name}`, requests, until: until(days) }));
  patients.push({ patient: PIA_AT_SOUTH, activated: true, requests: 1, until: until(1) });
  const tasks = async (represented) => (await home({
    [`/v1/people/${PIA}/represented`]: represented, '/v1/patient-names/show': { patients: [{ patient: 'did:key:tom', name: 'Tom Lind' }], unanswered: [] },
  })).all('.tasks li').map(({ wording }) => wording);
  assert.deepEqual(await tasks({ patients }), ['2 requests about Tom Lind wait for your answer.']);
  assert.match(String(await tasks(new Response('{}', { status: 500 }))), /could not be loaded/);
});

test('an exception is reported to developers, and its reader gets a sentence', async (context) => {
  const { troubleWords } = await load('pages/view.js');
  const { mock } = context.mock.method(console, 'error', () => {});
  for (const error of [new TypeError('x is undefined'), new DOMException('x is undefined', 'NotFoundError')]) {
    assert.match(troubleWords(error), /^This page has run into an error[^()]*$/);
    assert.equal(mock.calls.at(-1).arguments[0], error);
  }
});

test('Sharing names who can read because of an emergency, as long as it lasts', async () => {
  const shown = async (hours, permits = true) => {
    const cases = [{ ...LINE, practitioner: BEN, permits, until: new Date(Date.now() + hours * 3_600_000).toISOString() }];
    return (await page('allowed', { ...nobody, ...own, '/v1/status': status, atSouth: { cases } })).all('.open-emergency').map(({ wording }) => wording).join();
  };
  assert.match(await shown(1), /^Dr Ben Osei +Emergency access until/);
  assert.deepEqual([await shown(-1), await shown(1, false)], ['', '']);
});

test('Sharing says that an exclusion for emergencies stops their reads, and no longer names whom it has stopped', async (context) => {
  const cases = [{ ...LINE, practitioner: BEN, permits: true, until: new Date(Date.now() + 3_600_000).toISOString() }];
  const shown = async (emergency, limits = {}) => {
    const consents = [{ consent: 'x-1', kind: 'exclusion', status: 'active', emergency, provision: { ...DENY, practitioners: [BEN], ...limits } }];
    const drawing = await page('allowed', { ...nobody, ...ONE_CHART, '/v1/status': status, '/v1/cases': { cases }, '/v1/consents': { consents }, [`/v1/people/${BEN}`]: {} }, { argument: BEN });
    return drawing.all('.open-emergency').map(({ wording }) => wording).join();
  };
  assert.equal(await shown(true), '');
  assert.match(await shown(true, { categories: ['imaging'] }), /can read until/);
  assert.match(await shown(false), /The reviewing hospital can end this earlier.*in emergencies too is hidden at once/);
  context.after(() => loadWords('en'));
  await loadWords('de');
  assert.match(await shown(false), /auch im Notfall verbergen, ist sofort verborgen/);
});

test('Home does not count a clinician as a reader who is excluded in emergencies too', async () => {
  const until = new Date(Date.now() + 3_600_000).toISOString();
  const cases = [{ ...LINE, practitioner: BEN, permits: true, status: 'justified', reviewer: 'north', categories: [], until, review_by: until }];
  for (const emergency of [false, true]) {
    const consents = [{ consent: 'x-1', kind: 'exclusion', status: 'active', emergency, provision: { ...DENY, practitioners: [BEN] } }];
    const { wording } = await home({ '/v1/cases': { cases }, '/v1/consents': { consents } });
    assert.equal(wording.includes('Dr Ben Osei (emergency)'), !emergency, wording);
  }
});

test('each read of an outage shows when it happened, and when it was reported', async () => {
  const reads = ['2026-04-15T12:00:00Z', '2026-03-15T12:00:00Z']
    .map((claimed, i) => ({ ...LINE, record: `r-${i}`, emergency: true, claimed_time: claimed }));
  const drawing = await page('seen', { ...own, '/v1/status': status, '/v1/consents': { consents: [] }, ...listing(...reads) });
  assert.match(drawing.all('article')[0].wording, /Apr.*reported .*May.*after an outage.*Mar.*reported .*May/);
});

test('reads in an emergency have their own card, which names no consent', async () => {
  const consents = [{ consent: 'c-1', kind: 'consent', status: 'revoked', ended: '2026-05-01T10:01:00Z', provision: PROVISION }];
  const inEmergency = { ...LINE, record: 'r-2', category: 'condition', emergency: true, time: '2026-05-01T10:02:00Z' };
  const drawing = await page('seen', { ...own, '/v1/status': status, '/v1/consents': { consents }, ...listing(inEmergency, LINE) });
  const [emergency, consented] = drawing.all('article').map(({ wording }) => wording);
  assert.match(emergency, /read your diagnoses\..*In an emergency, without asking you/);
  assert.doesNotMatch(emergency, /For your treatment|no longer allow/);
  assert.match(consented, /read your laboratory results\..*For your treatment.*You no longer allow this/);
});

test('a patient sees from which time on a new key can replace theirs, not only the day', async () => {
  const recovery = { parties: [BEN], under_way: [{ started_by: BEN, finishes: '2026-05-03T10:00:00Z' }] };
  const drawing = await page('recovery', { '/v1/status': { protocol: { version: 5 } }, [`/v1/people/${PIA}`]: { recovery }, [`/v1/people/${BEN}`]: { member: 'north' } });
  assert.match(drawing.all('.alarm')[0].textContent, /From 3 May 2026, \d\d:\d\d on/);
});

test('what has ended says who could read, until when, and who ended it', async () => {
  const ended = '2026-05-03T10:00:00Z';
  const consents = [
    { consent: 'c-1', kind: 'consent', status: 'revoked', ended, provision: PROVISION },
    { consent: 'c-2', kind: 'consent', status: 'expired', ended: null, provision: { ...PROVISION, period: { start: null, end: ended } } }];
  const trail = { entries: [{ consent: 'c-1', actor: PIA, patient: PIA }] };
  const drawing = await page('allowed', { ...nobody, '/v1/status': status, '/v1/consents': { consents }, [`/v1/audit/patients/${PIA}`]: trail,
    '/v1/accesses': { accesses: [] } });
  const [past] = drawing.all('details');
  await past.happens('toggle');
  const [byPia, byTime] = past.all('article').map((card) => card.textContent);
  assert.match(byPia, /Everybody who works at North Hospital could read all your records.Until 3 May 2026.* You ended it/);
  assert.match(byTime, /It ended by itself/);
});

test('what somebody did on one day is one card that unfolds, and a day is shown only when all of it is loaded', async () => {
  const times = ['2026-05-03T12:10:00Z', '2026-05-03T12:00:00Z', '2026-05-01T12:10:00Z', '2026-05-01T12:00:00Z'];
  const looks = (query) => {
    const [time, older] = times.filter((each) => !query.has('before') || Date.parse(each) < query.get('before'));
    return { ...listing({ ...LINE, time })['/v1/looks'], next: older ? Date.parse(time) : null };
  };
  const drawing = await page('seen', { ...own, '/v1/status': status, '/v1/looks': looks });
  const [each] = drawing.all('article details');
  assert.deepEqual([drawing.all('article').length, each.all('li').length], [1, 2]);
  await drawing.all('[id=older]')[0].happens('click');
  assert.deepEqual(drawing.all('h2').map(({ textContent }) => textContent), ['3 May 2026', '1 May 2026']);
});

test('what was read by one call is one line with its block and its receipt, however many records it was', async () => {
  const lines = Array.from({ length: 64 }, (_, i) => ({ ...LINE, record: `r-${i}`, transaction: 'ab', height: 7 }));
  const [each] = (await page('seen', { ...own, '/v1/status': status, ...listing(...lines) })).all('article details');
  await each.happens('toggle');
  assert.deepEqual(each.all('li a').map((link) => link.getAttribute('href')), ['#receipt/ab']);
});

test('a patient finds people by their hospital and their name', async () => {
  const lines = ['Ann', 'Bob', 'Cem', 'Dia'].map((name, i) => ({ ...LINE, actor: `did:key:${name}`, actor_name: name, member: i % 2 ? 'south' : 'north' }));
  const drawing = await page('seen', { ...own, '/v1/status': status, ...listing(...lines) });
  drawing.all('[id=find-entry]')[0].happens('click');
  function found(selector, happening, value) {
    Object.assign(drawing.all(selector)[0], { value }).happens(happening);
    return drawing.all('article strong').map(({ textContent }) => textContent);
  }
  assert.deepEqual([found('select', 'change', 'south'), found('input', 'input', 'dia'), found('input', 'input', 'ann')], [['Bob', 'Dia'], ['Dia'], []]);
  assert.match(drawing.textContent, /Nobody in this list matches/);
});

test('where a hospital has given up old blocks, a patient sees the newer part and is told so', async () => {
  const answers = { ...own, '/v1/status': { ...status, history_from: 900 }, ...listing(LINE) };
  assert.match((await page('seen', answers)).wording, /only the newer part.*Dr Ben Osei read your laboratory results/);
});

test('whoever judges an emergency sees what was read in it, and nothing else', async () => {
  const emergency = {
    case: 'b-1', patient: PIA, practitioner: BEN, actor: BEN, actor_name: 'Dr Ben Osei', actor_role: 'physician', member: 'north',
    reviewers: ['north'], time: LINE.time, review_by: LINE.time, status: 'open',
  };
  const lines = [{ ...LINE, case: 'b-1' }, { ...LINE, case: 'b-2', record: 'r-2' }, { ...LINE, case: 'b-1', record: 'r-3', state: 'denied' }];
  // A trail may be long, and nothing was read because of an emergency before it.
  const accesses = (query) => ({ accesses: query.get('from') === emergency.time ? lines : [] });
  const answers = {
    '/v1/cases': { cases: [emergency] }, '/v1/cases/b-1': { words: null }, '/v1/accesses': accesses,
    '/v1/status': { protocol: { version: 7 } },
  };
  const [card] = (await page('staff/judge', answers)).all('article');
  assert.deepEqual(card.all('li').map((line) => line.textContent.slice(0, 19)), ['1 laboratory result']);
  const gone = () => new Response('{"code": "history.incomplete"}', { status: 503 });
  const [old] = (await page('staff/judge', { ...answers, '/v1/accesses': gone })).all('article');
  assert.match(old.textContent, /does not keep that any more.*judge.unjustified/);
});

test('a patient cannot let somebody in by a code that opens nothing', async () => {
  const answers = {
    ...own, '/v1/status': status, '/v1/accesses': { accesses: [{ ...LINE, actor_role: null }] }, '/v1/care-teams': { care_teams: [] },
  };
  assert.doesNotMatch((await page('let_in', answers)).textContent, /Person …/);
  const did = 'did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDooWp';
  const chosen = [];
  for (const kind of ['patient', 'practitioner']) {
    const more = { argument: 'by:code', go: (_, who) => chosen.push([kind, who]) };
    const [form] = (await page('let_in', { ...answers, [`/v1/people/${did}`]: { kind } }, more)).all('form');
    form.elements.code.value = did;
    await form.happens('submit');
    if (kind === 'patient') assert.match(document.getElementById('heard').textContent, /not the code of a physician/);
  }
  assert.deepEqual(chosen, [['practitioner', did]]);
});

test('a patient who lets somebody in sees who only wanted to read', async () => {
  const row = async (...states) => {
    const accesses = states.map((state) => ({ ...LINE, state }));
    const drawing = await page('let_in', { ...own, '/v1/status': status, '/v1/accesses': { accesses }, '/v1/care-teams': { care_teams: [] } });
    return drawing.all('#people a')[0].wording;
  };
  assert.match(await row('served', 'denied'), /Dr Ben Osei North Hospital$/);
  assert.match(await row('not-served'), /wanted to read$/);
});

test('Share begins with the usual kinds, unless she answers an attempt to read', async () => {
  const answers = { ...own, '/v1/status': status, '/v1/care-teams': { care_teams: [] } };
  async function ticked(argument, refusals) {
    const refused = Array.from({ length: refusals }, (_, place) => ({ ...LINE, state: 'denied', code: 'consent.denied', record: `r-${place}` }));
    const accesses = [{ ...LINE, record: 'r-read', category: 'genetics', emergency: true }, ...refused];
    const drawing = await page('let_in', { ...answers, '/v1/accesses': { accesses } }, { argument });
    return [...drawing.all('[name=what]'), ...drawing.all('[name=kinds]')].filter(({ checked }) => checked).map(({ value }) => value);
  }

  assert.match(String(await ticked(BEN, 1)), /^condition .* document$/);
  assert.deepEqual(await ticked(`wanted:${BEN}`, 64), ['wanted', 'laboratory']);
  assert.deepEqual(await ticked(`wanted:${BEN}`, 65), ['some', 'laboratory']);
});

// The page is of another hospital than the patient's.
test('no file is saved if no record could be opened', async () => {
  const record = { record: 'r-1', newest: 'r-1', category: 'laboratory', custodian: 'north', servable: true };
  const answers = { '/v1/records': { kinds: [], records: [record] }, '/v1/status': status, [`/v1/people/${PIA}`]: { present_member: 'north' } };
  const drawing = await page('take', answers, { opened: new Map(), hospitals: { member: 'south' } });
  await drawing.all('[id=take]')[0].happens('click');
  assert.doesNotMatch(drawing.textContent, /Saved/);
  assert.match(document.getElementById('heard').textContent, /only on the pages of North Hospital/);
});

test('a code that is cut off is refused where it was typed', async () => {
  const patients = { [`/v1/practitioners/${PIA}/patients`]: { recent: [], patients: [], next: null } };
  const gone = [];
  const form = (await page('patient', patients, { network: {}, go: (...to) => gone.push(to) })).all('form').find(({ id }) => id !== 'search');
  form.elements.code.value = 'did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDoo';
  await form.happens('submit');
  assert.deepEqual(gone, []);
  assert.match(document.getElementById('heard').textContent, /a part of it is missing/);
});

test('a patient sees each ground of a reader, and who gave a consent', async () => {
  const row = async (...lines) => {
    const consents = [null, 'did:key:son'].map((delegate, at) => ({ consent: `c-${at + 1}`, kind: 'consent', status: 'active', provision: PROVISION, delegate }));
    const answers = { ...own, '/v1/status': status, '/v1/consents': { consents }, '/v1/people/did:key:son': { name: 'Piotr' },
      ...listing(...lines.map((line) => ({ ...LINE, ...line }))) };
    return (await page('seen', answers)).all('article')[0];
  };
  assert.deepEqual((await row({ consent: 'c-2' })).wording.match(/Piotr shared this for you|consent/g), ['Piotr shared this for you']);
  assert.match((await row({ consent: 'c-3' })).wording, /With a consent/);
  const both = await row({ consent: 'c-1', height: 2 }, { ground: 'treatment', category: 'medication', record: 'r-2', height: 2 });
  assert.match(both.all('p').map(({ wording }) => wording).join(), /With your consent,In a treatment/);
  assert.match(both.all('li').map(({ wording }) => wording).join(), /laboratory results, With your consent.*medicines, In a treatment/);
  assert.doesNotMatch((await row({ consent: null, purpose: 'FAMRQT' })).wording, /With your consent/);
  assert.doesNotMatch((await row({ consent: 'c-1', state: 'denied', code: 'consent.denied' })).wording, /With your consent/);
});

test('a refused clinician is told of an opt-out, or what ended last: the consent or the visit', async () => {
  const refusal = async (ended) => {
    const drawing = await page('patient', {
      '/v1/status': status,
      '/v1/records': () => Response.json({ code: 'http.not_yours' }, { status: 403 }),
      '/v1/patient-names/show': { patients: [{ patient: 'did:key:uma', name: 'Uma Roy' }], unanswered: [], ...ended },
      '/v1/people/did:key:uma': { kind: 'patient' },
    }, { argument: 'did:key:uma' });
    await new Promise((resolve) => { setTimeout(resolve, 50); });
    return drawing.all('[id=not-let-in]')[0].wording;
  };
  const consent = { access_ended: '2026-05-01T10:00:00Z' };
  for (const day of ['2026-04-28', '2026-05-01']) {
    assert.match(await refusal({ ...consent, visit_ended: day }), /^Your access by consent ended on 1 May 2026(?!.*new visit)/);
  }
  assert.match(await refusal({ ...consent, visit_ended: '2026-05-02' }), /^The last visit ended on 2 May 2026.*new visit/);
  assert.match(await refusal({ visit_ended: '2026-04-28' }), /^The last visit ended on 28 April 2026.*new visit/);
  assert.match(await refusal({ visit_ended: '2026-04-28', opted_out: true }), /^Has opted out at your hospital(?!.*new visit)/);
});

test('a clinician sees what they did, each patient by name', async () => {
  const line = { ...LINE, actor: PIA, patient: 'did:key:uma-uma' };
  const earlier = { ...line, time: '2026-05-01T08:00:00Z' };
  const accesses = (query) => ({ accesses: query.get('fold') === 'false' ? [earlier, line] : [{ ...line, count: 2 }] });
  const named = { patients: [{ patient: line.patient, name: 'Uma Roy', birth_date: '1951-02-09' }], unanswered: [] };
  const drawing = await page('done', { '/v1/status': status, '/v1/accesses': accesses, '/v1/patient-names/show': named });
  assert.match(drawing.textContent, /You read 1 laboratory result of Uma Roy, born 9 February 1951/);
  assert.equal(drawing.all('li').length, 2);
});

const TEAM = `t-${'a'.repeat(52)}`;
const teams = (more) => page('care_team', {
  '/v1/status': status, '/v1/accesses': { accesses: [LINE] }, '/v1/consents': { consents: [] },
  '/v1/care-teams': { care_teams: [{ team: TEAM, practitioners: [BEN] }] }, ...more,
});

test('a patient sees who belongs to a care team, and what it may read', async () => {
  assert.match((await teams({})).all('article')[0].textContent, /Dr Ben Osei.*This team cannot read anything yet/);
  const provision = { ...PROVISION, members: [], care_teams: [TEAM], categories: ['laboratory'] };
  const consents = [{ consent: 'c-1', kind: 'consent', status: 'active', provision }];
  const [card] = (await teams({ '/v1/consents': { consents } })).all('article');
  assert.match(card.textContent, /Your care team \(Dr Ben Osei\) may read your laboratory results/);
});

test('without a care team, those who know the records are offered for one', async () => {
  const drawing = await teams({ '/v1/care-teams': { care_teams: [] } });
  assert.match(drawing.textContent, /You have no care team yet.*Dr Ben Osei/);
});

const KIM = 'did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDooWp';
const LEES = [{ did: KIM, name: 'Dr Kim Lee', member: 'north' }, { did: BEN, name: 'Dr Ben Lee', member: 'north' }];

/** Type "Lee" into a page's form, and send it. */
async function searchLee(name, found, more) {
  const drawing = await page(name, {
    ...own, '/v1/status': status, '/v1/accesses': { accesses: [LINE] }, '/v1/care-teams': { care_teams: [] },
    '/v1/practitioners/find': found, [`/v1/people/${KIM}`]: LEES[0],
  }, more);
  const [form] = drawing.all('form');
  form.elements.physician.value = 'Lee';
  await form.happens('submit');
  return drawing;
}

test('a name that is only typed is searched, and no care team is signed without that person', async () => {
  const [form] = (await searchLee('care_team', { physicians: LEES })).all('form');
  await form.all('.physicians button')[0].happens('click');
  assert.deepEqual([form.all('[name=who]:checked').map(({ value }) => value), form.elements.physician.value], [[KIM], '']);
});

test('Share chooses the physician with a name only if there can be no other', async () => {
  for (const [found, listed, chosen] of [
    [{ physicians: [LEES[0]] }, [BEN], [KIM]],
    [{ physicians: LEES }, [KIM, BEN], []],
    [{ physicians: [LEES[0]], limit_reached: true }, [KIM], []],
  ]) {
    const gone = [];
    const drawing = await searchLee('let_in', found, { go: (_, who) => gone.push(who) });
    assert.deepEqual([drawing.all('#people a').map(({ dataset }) => dataset.who), gone], [listed, chosen]);
  }
});

test('a code of a new key names whose it is, or is refused', async () => {
  const { readHelpersCode } = await load('js/newcomer.js');
  const [old, other] = ['did:key:z6MkiTBz1ymuepAQ4HEHYSF1H8quG5GLVVQR3djdX3mDooWp', 'did:key:z6MkjchhfUsD6mmvni8mCdXHw216Xrm9bQe2mBH1P5RDjVJG'];
  const together = readHelpersCode(`${old} ${other}`);
  assert.deepEqual(readHelpersCode(other, old), together);
  assert.throws(() => readHelpersCode(other), { code: 'recovery.whose' });
  assert.throws(() => readHelpersCode('123'), { code: 'recovery.code' });
});

test('a patient who wants to stop somebody sees what lets them read, and nothing else', async () => {
  const provisions = { 'c-team': { care_teams: [TEAM] }, 'c-other': { practitioners: ['did:key:uma-uma'] }, 'c-hospital': { members: ['north'] } };
  const consents = Object.entries(provisions).map(([consent, provision]) => (
    { consent, kind: 'consent', status: 'active', provision: { ...PROVISION, members: [], ...provision } }));
  const answers = {
    ...nobody, '/v1/status': status, '/v1/cases': { cases: [] }, '/v1/consents': { consents }, '/v1/care-teams': { care_teams: [{ team: TEAM, practitioners: [BEN] }] },
    [`/v1/people/${BEN}`]: { kind: 'practitioner', role: 'physician', member: 'north' }, '/v1/people/did:key:uma-uma': { member: 'south' },
  };
  const drawing = await page('allowed', answers, { argument: BEN });
  assert.deepEqual(drawing.all('[data-party]').map((row) => row.dataset.party), [TEAM, 'north']);
  const without = (more) => page('allowed', { ...answers, '/v1/consents': { consents: [consents[1]] }, ...more }, { argument: BEN });
  assert.match((await without({})).textContent, /A physician at North Hospital has no access.*Block now/);
  assert.match((await without({ atSouth: { consents: [consents[2]] } })).textContent, /can still read/);
  const helped = await without({ [`/v1/people/${PIA}`]: { member: 'north', delegates: [{ delegate: BEN, scopes: ['read'] }] } });
  assert.match(helped.textContent, /including hidden ones.*Cannot readYour South Hospital recordsAllergies and warnings may be missing/);
  assert.doesNotMatch(helped.textContent, /no longer has|Nothing that you allow/);
});

test('a record that a hospital added again after its erasure is shown as a warning', async () => {
  const again = { ...LINE, action: 'add-record', state: 'added-again', actor: 'north', actor_name: null, repeats: 'r-0' };
  const drawing = await page('seen', {
    ...nobody, '/v1/status': status, ...listing(again), '/v1/cases': { cases: [] }, '/v1/consents': { consents: [] },
  });
  assert.match(drawing.all('article')[0].textContent, /North Hospital added .* again that you had erased/);
});

test('a patient sees who has looked at the list of their records, also before protocol version 3', async () => {
  const looked = { ...LINE, action: 'list-records', state: 'done', record: null, category: null };
  const drawing = await page('seen', { ...own, '/v1/status': status, ...listing(looked) });
  await drawing.all('#bookkeeping details')[0].happens('toggle');
  assert.match(drawing.wording, /cannot prove that nothing is missing.*Dr Ben Osei.*Saw the list of your records/);
});

test('the records that somebody opens again in one minute are one line', async () => {
  const repeats = ['r-1', 'r-2', 'r-3'].map((record) => ({ ...LINE, origin: 'repeat', record, line: `line of ${record}`, seal: null, time: '2026-05-01T10:02:00Z' }));
  const drawing = await page('seen', { ...own, '/v1/status': status, ...listing(...repeats, LINE) });
  assert.deepEqual(drawing.all('article')[0].textContent.match(/Opened a record again[^×]*×/g), ['Opened a record again, 3 ×']);
});

test('a patient sees who keeps copies, and can take back those that are not taken back yet', async () => {
  const copy = { record: 'r-1', category: 'laboratory', custodian: 'north', holders: ['north', 'west'], taken_back: [], erasure: null };
  const copies = (records, version = 3, more = {}) =>
    page('copies', { '/v1/records': { records: records.slice(0, 1) }, atSouth: { records: records.slice(1) }, '/v1/status': { protocol: { version } } }, more);
  const both = await copies([copy, { ...copy, record: 'r-2', category: 'imaging', taken_back: ['west'] }]);
  assert.match(both.textContent, /West Hospital keeps a copy of 1 laboratory result.*You took back the copy of 1 scan.*Take the copies back/);
  assert.match((await copies([{ ...copy, holders: ['north'] }])).textContent, /No copy at another hospital/);
  for (const drawing of [await copies([{ ...copy, taken_back: ['west'] }]), await copies([copy], 2), await copies([copy], 3, { offers: () => false })]) {
    assert.deepEqual(drawing.all('button'), []);
  }
});

test('an emergency names the linked files, and a role that cannot open one is not offered it', async () => {
  const me = { kind: 'staff', did: BEN, member: 'north', isByLogin: true };
  const file = async (cases, more = {}) => {
    const linked = ['did:key:a', 'did:key:b'].map((patient) => ({ patient, member: 'north' }));
    const answers = { '/v1/cases': { cases }, '/v1/records': { kinds: [] }, '/v1/cases/b-1/linked': { linked, unanswered: ['west'] } };
    return page('patient', answers, { me: { ...me, ...more }, argument: PIA });
  };
  const links = (drawing) => drawing.all('a').map((link) => decodeURIComponent(link.getAttribute('href'))).filter((href) => href.includes('did:'));
  const opened = await file([PIA, 'did:key:a'].map((patient) => ({ case: 'b-1', patient, permits: true, until: LINE.time })));
  for (let turn = 0; turn < 100 && !links(opened).length; turn += 1) await new Promise(setImmediate);

  assert.deepEqual(links(opened), ['#patient/did:key:a', '#glass/did:key:b']);
  assert.match(opened.textContent, /another chart at North Hospital.*No answer from West/);
  assert.deepEqual([links(await file([])), links(await file([], { mayNotOpenEmergency: true }))], [[`#glass/${PIA}`], []]);
});

test('an emergency is offered for the linked chart that its hospital does not release for the treatment', async () => {
  const linked = ['north', 'west'].map((member) => ({ patient: `did:key:${member}`, member }));
  const answers = {
    '/v1/cases': { cases: [{ case: 'b-1', patient: PIA, permits: true, until: LINE.time }] },
    '/v1/records': { kinds: [], charts: linked.map(({ patient }) => patient), incomplete: [{ member: 'west', cause: 'not_released', types: [] }] },
    '/v1/cases/b-1/linked': { linked, unanswered: ['north'] },
  };
  const opened = await page('patient', answers, { me: { kind: 'staff', did: BEN, member: 'north', isByLogin: true }, argument: PIA });
  while (!opened.textContent.includes('No answer from North')) await new Promise(setImmediate);

  assert.match(opened.textContent, /another chart at West Hospital.*West Hospital does not release/);
  assert.doesNotMatch(opened.textContent, /another chart at North/);
});

for (const [why, overview, emergencies, expected] of [
  ['a treatment, which opens nothing hidden', {}, [PIA], /If the patient has hidden or not shared records at North Hospital/],
  ['a consent for results only', { scope: ['laboratory'] }, [PIA], /another chart at North Hospital. Allergies may be noted/],
  ['an emergency of its own', {}, [PIA, 'did:key:north'], null],
]) {
  test(`a second emergency is ${expected ? '' : 'not '}offered for a linked chart that is read by ${why}`, async () => {
    const answers = {
      '/v1/cases': { cases: emergencies.map((patient) => ({ case: 'b-1', patient, permits: true, until: LINE.time })) },
      '/v1/records': { kinds: [], charts: [PIA, 'did:key:north'], ...overview },
      '/v1/cases/b-1/linked': { linked: [{ patient: 'did:key:north', member: 'north' }], unanswered: ['west'] },
    };
    const opened = await page('patient', answers, { me: { kind: 'staff', did: BEN, member: 'south', isByLogin: true }, argument: PIA });
    while (!opened.all('#status summary')[0].textContent.includes('Another chart')) await new Promise(setImmediate);

    const offers = opened.all('a').map((link) => decodeURIComponent(link.getAttribute('href'))).filter((href) => href.startsWith('#glass'));
    assert.deepEqual(offers, expected ? ['#glass/did:key:north'] : []);
    if (expected) assert.match(opened.textContent, expected);
  });
}

test('nested provisions are said as the ledger decides them', async () => {
  const permit = { ...NONE, effect: 'permit' };
  const grant = (provision) => said({ effect: 'permit', ...provision }, 'consent');
  const repeated = await grant({ provisions: [{ ...permit, categories: ['note'] }] });
  assert.match(repeated, /may read all your records/);
  assert.doesNotMatch(repeated, /More conditions|Except/);
  assert.match(await said({ effect: 'deny', provisions: [{ ...DENY, categories: ['note'] }] }), /may not read your records through/);
  // The deeper permit gives the notes back.
  const givenBack = await grant({ provisions: [{ ...DENY, categories: ['note'] }, { ...permit, provisions: [permit] }] });
  assert.doesNotMatch(givenBack, /Except/);
  // Only the intersection of the actions counts, and that is not reading.
  assert.doesNotMatch(await grant({ effect: 'deny', actions: ['share'], provisions: [{ ...permit, actions: ['read', 'share'] }] }), /may read all/);
});

test('an excluded delegate learns that something is left out, and the patient that a delegate has ended an exclusion', async () => {
  assert.match(await said({}, 'exclusion', { withheld: true }), /may not read a part of your records.*conditions are hidden from you/);
  const seen = async (looks) => (await page('seen', { ...own, '/v1/status': status, [`/v1/people/${BEN}`]: { member: 'north' }, '/v1/looks': looks })).textContent;
  assert.match(await seen({ ...listing()['/v1/looks'], withheld: true }), /own list may be longer/);
  const ended = listing({ ...LINE, action: 'end-exclusion', state: 'done', record: null })['/v1/looks'];
  assert.match(await seen(ended), /Dr Ben Osei acted for you and unblocked or unhid/);
});
