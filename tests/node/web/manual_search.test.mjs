// The search of the manual's site, with a few invented sections.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import test from 'node:test';
import { search, show } from '../../../docs/site/search.mjs';

const { JSDOM } = createRequire(new URL('../../../scripts/javascript/', import.meta.url))('jsdom');
const LANGUAGE = { stem: (word) => word.replace(/s$/, ''), stopwords: new Set(['a', 'do', 'how', 'i', 'the']) };
const section = (address, heading, passages, weight = 1) => ({ address, page: 'Page', heading, passages, kind: 'Guide', weight });
const SECTIONS = [
  section('spec', 'Backups', ['Make backups each night.'], 0.5),
  section('aside', 'Disks', ['A disk fails.', 'Backups help, and <b>the physician</b> waits.']),
  section('guide', 'Backups', ['Make backups each night.']),
  section('other', 'Ports', ['Open one port.']),
];
const found = (question) => search(question, SECTIONS, LANGUAGE).results.map((result) => result.section.address);

test('a guide comes before a specification, and a heading before a mention', () => {
  assert.equal(found('backup')[0], 'guide');
  assert.deepEqual(found('backup').sort(), ['aside', 'guide', 'spec']);
});

test('a whole question, another spelling or a synonym finds the same', () => {
  assert.deepEqual(found('How do I back up?'), found('backup'));
  assert.deepEqual(found('doctor'), ['aside']);
});

test('the page names a word that the manual lacks, and shows the best passage for the others as text', () => {
  const page = new JSDOM('<p class="search-summary"></p><ul class="search"></ul>').window.document;

  show(page, 'kafka physician', SECTIONS, LANGUAGE);

  assert.match(page.querySelector('.search-summary').textContent, /does not have: kafka\./);
  assert.equal(page.querySelector('li a').getAttribute('href'), 'aside');
  assert.equal(page.querySelector('li p').textContent.trim(), 'Backups help, and <b>the physician</b> waits.');
});
