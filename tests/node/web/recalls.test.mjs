// The pharmacy's lists, when two notices name one lot and a third was undone.
import assert from 'node:assert/strict';
import test from 'node:test';
import { drawn } from './document.mjs';

globalThis.location = { origin: 'http://localhost' };
const load = (name) => import(new URL(`../../../node/web/${name}`, import.meta.url));
const { loadMoreWords, loadWords, loadWordsOf } = await load('words/words.js');
await loadWords('en', true);
await Promise.all([loadWordsOf('pharmacy'), loadMoreWords()]);
const { recallsOf, show, taskRows } = await load('pages/pharmacy/recalls.js');

const TIME = '2026-05-06T10:00:00Z';
const call = (who, notices, more) => ({ task: who, kind: 'patient', who, done: null, done_by: null, entered_as: notices, ...more });
const lot = (name, level, tasks) =>
  ({ gtin: '1', lot: name, level, shelf: [], recalled_packs: 0, patients: [], possibly: [], tasks, entered_as: tasks[0].entered_as[0] });
const notice = (name, level, more) =>
  ({ recall: name, reference: name, gtin: '1', lots: ['K7'], level, reasons: [], entered: TIME, entered_by: 'omar', tasks: [], ...more });
const NOTICES = {
  connected: true,
  recalls: [lot('K7', 1, [call('Ives', ['D-17', 'D-18'], { done: TIME, done_by: 'omar' }), call('Hanna', ['D-17', 'D-18'])]),
    lot('K8', 1, [call('Ingrid', ['D-18'])])],
  entered: [notice('D-18', 1, { lots: [], all_lots: true }), notice('D-17', 2)],
  undone: [notice('D-16', 2, { undone: TIME, tasks: [call('Otto', ['D-16'], { kind: 'callback', lot: 'K9', contacted: TIME, contacted_by: 'omar' })] })],
};
const names = { patient: (did) => did, nameOnFile: () => ({}), lookPatients: async () => [], look: async () => {} };
const me = { did: 'omar', kind: 'staff' };

test('each notice lists all patients of its lots, and an undone one those who were called', async (context) => {
  context.mock.timers.enable({ apis: ['setInterval'] });
  context.mock.method(globalThis, 'fetch', async (path) => Response.json(path.includes('/people/') ? { name: 'Omar Haddad' } : NOTICES));

  const page = drawn(await show(Object.create({ me, names }))); // The app gives a page its members by a prototype.

  const cards = page.all('.recall');
  assert.deepEqual(cards.map((card) => card.all('li b').map((title) => title.wording.replace('Contact ', ''))),
    [['Ives', 'Hanna', 'Ingrid'], ['Ives', 'Hanna'], ['Otto']]);
  assert.match(cards[1].wording, /With the other notices: Recall, class 1.*Omar Haddad did this.*Notice D-17/);
  assert.match(cards[2].wording, /Undone recall.*Omar Haddad made the last contact.*Lot K9/);
  assert.doesNotMatch(page.wording, /\bYou\b/);
});

test('a file states the notice, and the class that the patient must hear', () => {
  const [titles, ives] = taskRows({ me, names, ownName: 'Omar Haddad' }, recallsOf(NOTICES)[1]);

  const cell = (title) => ives[titles.indexOf(title)];
  assert.deepEqual(['Lot', 'Notice', 'Class'].map(cell), ['K7', 'D-17', 'Recall, class 1']);
  assert.match(cell('Done'), /^Omar Haddad/);
});
