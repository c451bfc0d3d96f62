// How a patient's accesses become people, days and teams.
import assert from 'node:assert/strict';
import test from 'node:test';
import { hasTyped, isEmergencyRead, lookersOf, newestFirst, summarized, visitsOf, withProved, withTeams } from '../../../node/web/pages/activity/visits.js';

const PIA = 'did:key:pia';
const at = (day, hour, minute = 0) => new Date(2026, 4, day, hour, minute).toISOString();
const logged = (name, time, more = {}) =>
  ({ origin: 'ehr', member: 'north', patient: PIA, actor: `code of ${name}`, actor_name: name, action: 'read', outcome: 'ok', time, ...more });
const read = (actor, time, more = {}) =>
  ({ origin: 'ledger', member: 'north', patient: PIA, actor, action: 'read', state: 'served', record: 'r-1', category: 'note', time, ...more });
const cardsOf = (lines) => withTeams(visitsOf(lines.sort(newestFirst), PIA))
  .map((each) => each.people?.map(({ first }) => first.actor_name).sort().join('+') ?? each.first.actor_name);
const stay = (day, more) => ['A', 'B', 'C'].flatMap((name) => [logged(name, at(day, 9), more), logged(name, at(day + 1, 9), more)]);

test('the team of a stay is one card, behind everybody who looked only once', () => {
  const nora = [logged('Nora', at(1, 2, 10)), logged('Nora', at(1, 2, 12))];
  assert.deepEqual(cardsOf([...stay(1), ...nora, logged('Later', at(9, 9))]), ['Later', 'Nora', 'A+B+C']);
});

test('somebody who keeps looking when nobody else does is not put into the team', () => {
  const nights = [logged('Nora', at(1, 2, 14)), logged('Nora', at(2, 3, 2))];
  assert.deepEqual(cardsOf([...stay(1), ...nights]), ['Nora', 'Nora', 'A+B+C']);
  assert.deepEqual(cardsOf([...stay(1), ...nights, logged('Nora', at(2, 7))]), ['A+B+C+Nora']);
});

test('a day without a look ends a stay, and each hospital has its own', () => {
  assert.deepEqual(cardsOf([...stay(1), ...stay(4), ...stay(4, { member: 'south' })]), ['A+B+C', 'A+B+C', 'A+B+C']);
  assert.deepEqual(cardsOf([...stay(1), logged('A', at(4, 9))]), ['A', 'A+B+C']);
});

test('two people are no team, and a failed attempt is never folded into one', () => {
  assert.deepEqual(cardsOf(stay(1).slice(2)).sort(), ['B', 'B', 'C', 'C']);
  assert.deepEqual(cardsOf([...stay(1), logged('A', at(1, 12), { outcome: 'refused' })]), ['A', 'A+B+C']);
});

test('a record that is opened again in an emergency does not join the reads of a consent', () => {
  const [usual, urgent] = [{ purpose: 'TREAT' }, { purpose: 'ETREAT' }];
  const again = (hour, more) => read('did:ito', at(1, hour), { origin: 'repeat', state: undefined, ...more });
  const lines = [again(12, urgent), read('did:ito', at(1, 11), { emergency: true, ...urgent }), again(10, usual), read('did:ito', at(1, 9), usual)];

  assert.deepEqual(visitsOf(lines, PIA).map((visit) => [isEmergencyRead(visit), visit.lines.length]), [[true, 2], [false, 2]]);
});

test('a record that is opened again belongs to the last read before it, if a consent has the purpose of an emergency', () => {
  const first = (hour, more) => read('did:ito', at(1, hour), { purpose: 'ETREAT', ...more });
  const again = (hour) => first(hour, { origin: 'repeat', state: undefined });
  const reported = first(15, { origin: undefined, emergency: true, claimed_time: at(1, 11) });
  const lines = [reported, again(14), first(13), again(12), again(10), first(9)];

  const hours = visitsOf(lines, PIA).map((visit) => [isEmergencyRead(visit), visit.lines.map(({ time }) => new Date(time).getHours())]);
  assert.deepEqual(hours, [[true, [15, 12]], [false, [14, 13, 10, 9]]]);
});

test('a name is found in any order, letter case and with or without accents', () => {
  assert.deepEqual(['muller jorg', ' MÜLLER, J', 'weiss', '', 'miller'].map((typed) => hasTyped('Dr Jörg Müller-Weiß', typed)), [true, true, true, true, false]);
});

test('somebody counts once in a week, whatever they did and wherever it was logged', () => {
  const lines = [
    read('did:ben', at(2, 9), { action: 'list-records', state: 'done' }), read('did:ben', at(2, 8)), logged('OSEI, Ben', at(2, 8)),
    logged('Nora', at(1, 9)), logged('Nora', at(1, 8), { actor: 'her other code' }),
    read('did:refused', at(1, 7), { state: 'denied' }), logged('Backup', at(1, 6), { actor_role: 'program' }), logged('Clerk', at(1, 5), { what: 'list of patients' }),
  ];
  const people = lookersOf(lines.flatMap((line) => summarized([line])), (did) => did === 'did:ben' && 'Dr Ben Osei');
  assert.deepEqual(people.map(({ came, count }) => [came, count]), [['read', 1], ['ehr', 2]]);
});

test('a study counts once in a week, also after a change of its leader', () => {
  const exported = (leader, day, study) => read(leader, at(day, 9), { action: 'export-for-study', state: 'done', study });
  const lines = [exported('did:jon', 3, 's-one'), exported('did:ren', 2, 's-one'), exported('did:uma', 1, 's-two')];
  assert.deepEqual(lookersOf(summarized(lines), () => false).map(({ newest }) => newest.study), ['s-one', 's-two']);
});

test('a proof adds whom a summary leaves out, and drops whom it invents within the proved time', () => {
  const [honest, hidden, invented, earlier] = [read('did:a', at(5, 9)), read('did:b', at(5, 8)), read('did:c', at(5, 7)), read('did:d', at(1, 7))];
  const proof = { patient: PIA, fromMs: Date.parse(at(3, 0)), untilMs: Date.parse(at(6, 0)) };
  const { groups, omitted } = withProved(summarized([honest, invented, logged('Nora', at(5, 6)), earlier]), [honest, hidden], proof);
  assert.deepEqual(groups.map(({ newest }) => newest.actor), ['did:a', 'code of Nora', 'did:d', 'did:b']);
  assert.deepEqual(omitted, [hidden]);
});

test('the reads of two charts add up, and the groups of one chart count as the node has added them', () => {
  const group = (patient, count) => ({ newest: read('did:ito', at(1, 9), { patient }), count, records: { note: count } });
  const [ito, ...others] = lookersOf([group(PIA, 46), group('did:key:south', 15), group(PIA, 3)], () => false);
  assert.deepEqual([ito.records, others], [{ note: 61 }, []]);
  const overlapping = [group(PIA, 5), group(PIA, 3)].map((each) => ({ ...each, all_records: { note: 7 } }));
  assert.deepEqual(lookersOf(overlapping, () => false)[0].records, { note: 7 });
});
