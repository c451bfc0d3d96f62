// Which exclusions a topic's switch shows, and what a scanned code means at the desk.
import assert from 'node:assert/strict';
import test from 'node:test';

import { dayOfAge, isChild, numberOf, taskFor } from '../../../node/web/pages/staff/desk_rules.js';
import { recordsOf, stateOf, TOPICS } from '../../../node/web/pages/topics.js';

const topic = (name) => TOPICS.find((each) => each.name === name);
const exclusion = (labels, limits = {}, more = {}) => ({
  kind: 'exclusion', status: 'active', emergency: false, ...more,
  provision: {
    effect: 'deny', period: {}, practitioners: [], members: [], roles: [], care_teams: [], studies: [], actions: [], purposes: [],
    categories: [], records: [], days: {}, provisions: [], labels, tags: labels, ...limits,
  },
});
function shown(name, ...consents) {
  const { own, ...flags } = stateOf(topic(name), consents);
  return [own.length, ...Object.keys(flags).filter((flag) => flags[flag])].join(' ');
}

test('a switch is on for its own exclusion, and for none of another topic', () => {
  assert.equal(shown('hiv', exclusion(['HIV'])), '1 isOn');
  assert.equal(shown('hiv', exclusion(['HIV']), exclusion(['HIV'], {}, { emergency: true })), '2 isOn isInEmergencies');
  assert.equal(shown('genetics', exclusion([], { categories: ['genetics'] })), '1 isOn');
  assert.equal(shown('hiv', exclusion(['STD']), exclusion([], { categories: ['genetics'] })), '0');
  assert.equal(shown('genetics', exclusion(['GDIS'])), '0');
  assert.equal(shown('hiv', exclusion(['HIV'], {}, { status: 'ended' }), exclusion(['HIV'], {}, { kind: 'consent' })), '0');
});

test('a switch never ends an exclusion that says more than it does', () => {
  for (const wider of [exclusion(['HIV', 'R']), exclusion([]), exclusion(['HIV'], { period: { end: '2099-01-01' } })]) {
    assert.equal(shown('hiv', wider), '0 isOn isFixed');
  }
});

test('a switch is off while somebody can still read a part of its topic', () => {
  const limits = [{ members: ['south'] }, { purposes: ['HRESCH'] }, { categories: ['note'] }, { days: { end: '2020-01-01' } },
    { actions: ['share'] }, { provisions: [{}] }];
  for (const limit of limits) assert.equal(shown('hiv', exclusion(['HIV'], limit)), '0 isPartly', JSON.stringify(limit));
  assert.equal(shown('hiv', exclusion(['HIV'], {}, { status: 'pending' })), '0 isPartly');
  assert.equal(shown('mental', exclusion(['PSY', 'MH', 'PSYTHPN'])), '0 isPartly');
  assert.equal(shown('hiv', exclusion([], { tags: ['of a lost key'] })), '0');
});

test('the preview of a topic has the records of each of its codes', () => {
  const records = [['MH', 'PSY'], ['EMOTDIS'], ['HIV'], ['genetics']].map((topics) => ({ topics }));
  assert.deepEqual(['mental', 'genetics', 'violence'].map((name) => recordsOf(topic(name), records).length), [2, 1, 0]);
});

test('the desk gives nobody a second file, or the file of somebody else', () => {
  function outcome(patient, unclaimed, did, task) {
    try {
      return taskFor({ patient }, patient && { unclaimed }, { did, task });
    } catch (error) {
      return error.code.slice('visitor.'.length);
    }
  }
  const tasks = ['register', 'move', 'recover', 'link', 'claim'];
  const of = (...about) => tasks.map((task) => outcome(...about, task)).join(' ');
  assert.equal(of(null, false, 'a'), 'register move recover link other_person');
  assert.equal(of('a', false, 'b'), 'has_account other_person other_person other_person other_person');
  assert.equal(of('a', true, 'b'), 'has_file other_person other_person link other_person');
  assert.equal(of('a', false, 'a'), 'nothing_to_do move recover nothing_to_do claim');
  assert.equal(outcome('a', true, 'a', 'claim'), 'claim');
});

test('a second hospital confirms a recovery only for the account that is matched with its chart', () => {
  const confirm = (did) => taskFor({ patient: 'a' }, { unclaimed: true, accounts_to_recover: ['b'] }, { did, task: 'confirmRecovery' });
  assert.equal(confirm('b'), 'confirmRecovery');
  assert.throws(() => confirm('c'), { code: 'visitor.other_person' });
});

test('a parent acts until the 18th birthday, and for an adult the clerk must choose a day', () => {
  const days = ['2020-03-01', '2020-02-29', '2008-12-27', '1950-02-03', '2020', null].map((born) => dayOfAge(born, '2026-12-27'));
  assert.deepEqual(days, ['2038-03-01', '2038-03-01', '', '', '', '']);
});

test('the desk offers a birth certificate only for somebody who may be a child', () => {
  const born = ['2020-03-01', '2008-12-28', '2008-12', '2008', '2008-12-27', '2008-11', '1950', null];
  assert.deepEqual(born.filter((each) => isChild(each, '2026-12-27')), born.slice(0, 4));
});

test('the desk shows a number without its system, and no id of a FHIR server', () => {
  assert.deepEqual(['urn:oid:2.999|815', '|a-17', null].map((number) => numberOf({ number })), ['815', '', '']);
});
