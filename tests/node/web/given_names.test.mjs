// The names that patients give to their carers: in a browser that several people use, and on several devices.
import assert from 'node:assert/strict';
import test from 'node:test';
import { hex, random, text, utf8 } from '../../../node/web/js/bytes.js';
import { mergeGivenNames } from '../../../node/web/js/given_names.js';
import { personWith } from '../../../node/web/js/keys.js';
import { seal } from '../../../node/web/js/seals.js';

const [EVA, TIM] = ['did:key:eva', 'did:key:tim'];
const newPatient = () => personWith('patient', { signing: random(32), sealing: random(32) });
const newBrowser = () => Object.create({ setItem(id, value) { this[id] = value; } });

globalThis.location = { origin: 'http://localhost' };
const atHospital = new Map();
async function hospital(path, { method, body }) {
  if (method === 'POST') atHospital.set(path, JSON.parse(text(body)).sealed);
  return Response.json({ kept_here: true, sealed: atHospital.get(path) ?? '' });
}
const noConnection = () => Promise.reject(new TypeError('failed to fetch'));
const otherHospital = async () => Response.json({ kept_here: false, sealed: '' });

/** Open the pages in a browser, and return the names there. */
async function visit(me, browser, { node = hospital, ...options } = {}) {
  Object.defineProperty(globalThis, 'localStorage', { value: browser, configurable: true });
  globalThis.fetch = node;
  const { names, isAtHospital } = await mergeGivenNames(me, { isKept: true, ...options });
  assert.equal(isAtHospital, node === hospital);
  return [...names.values()];
}

test('a name comes back for the key that gave it, and the storage shows neither of them', async () => {
  const [rosa, otto, browser] = [await newPatient(), await newPatient(), newBrowser()];

  await visit(rosa, browser, { node: otherHospital, change: [EVA, 'Eva'] });
  await visit(otto, browser, { node: otherHospital, change: [TIM, 'Tim'] });

  assert.deepEqual(await visit(rosa, browser, { node: otherHospital }), ['Eva']);
  assert.doesNotMatch(JSON.stringify(browser), /Eva|did:key/);
});

test('a name reaches a new phone, and the hospital learns neither it nor its length', async () => {
  const rosa = await newPatient();
  const stored = () => atob(atHospital.get(`/v1/people/${rosa.did}/given-names`));
  await visit(rosa, newBrowser(), { change: [EVA, 'Eva'] });
  const { length } = stored();
  await visit(rosa, newBrowser(), { change: [EVA, 'Eva Lindqvist-Müller'] });

  assert.deepEqual(await visit(rosa, newBrowser()), ['Eva Lindqvist-Müller']);
  assert.doesNotMatch(stored(), /Lindqvist|did:key/);
  assert.equal(stored().length, length);
});

test('a name that was given without a connection follows at the next visit, and replaces no other', async () => {
  const [rosa, phone, tablet] = [await newPatient(), newBrowser(), newBrowser()];
  await visit(rosa, phone, { node: noConnection, change: [EVA, 'Eva'] });
  await visit(rosa, tablet, { change: [TIM, 'Tim'] });

  await visit(rosa, phone);

  assert.deepEqual(await visit(rosa, tablet), ['Eva', 'Tim']);
});

test('another device does not bring back a removed name', async () => {
  const [rosa, phone, tablet] = [await newPatient(), newBrowser(), newBrowser()];
  await visit(rosa, phone, { change: [EVA, 'Eva'] });
  await visit(rosa, tablet, { change: [TIM, 'Tim'] });
  await visit(rosa, tablet, { change: [EVA, ''] });

  assert.deepEqual(await visit(rosa, phone, { known: new Map([[EVA, 'Eva']]) }), ['Tim']);
});

test('the names follow a new key', async () => {
  const rosa = await newPatient();
  const withNewKey = { ...await newPatient(), did: rosa.did };
  await visit(rosa, newBrowser(), { change: [EVA, 'Eva'] });

  await visit(withNewKey, newBrowser(), { known: new Map([[EVA, 'Eva']]) });

  assert.deepEqual(await visit(withNewKey, newBrowser()), ['Eva']);
});

test('a browser sends the names that it has stored without a time, whatever else is in its storage', async () => {
  const [rosa, phone] = [await newPatient(), newBrowser()];
  phone['caretrace.names.1'] = 'damaged';
  phone['caretrace.names.2'] = hex(await seal(rosa.sealingPublic, utf8(JSON.stringify([[EVA, 'Eva']])), utf8('CARETRACE/given-names/1')));

  await visit(rosa, phone);

  assert.deepEqual(await visit(rosa, newBrowser()), ['Eva']);
});
