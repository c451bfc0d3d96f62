// Reads charts as JSON from standard input, each a list of records with their `content`. Prints the lines of their summaries by section.
import { readFileSync } from 'node:fs';
import './document.mjs';
import { RecordFile } from '../../../node/web/pages/record_list.js';
import { summarise } from '../../../node/web/pages/summary/summary.js';
import { loadWords, loadWordsOf } from '../../../node/web/words/words.js';

await loadWords('en', true);
await loadWordsOf('chart');

function sectionsOf(records) {
  const opened = new Map(records.map(({ record, content }) => [record, { content: new TextEncoder().encode(content) }]));
  const file = new RecordFile({ me: { kind: 'staff' }, names: { hospital: String }, opened }, '', undefined, { kinds: [] });
  const summary = summarise(file.contents(records), new Date().toISOString());
  const sections = Object.fromEntries(summary.sections.map(({ id, lines }) => [id, lines]));
  return { ...sections, lastStay: summary.lastStayOutside('south') };
}

process.stdout.write(JSON.stringify(JSON.parse(readFileSync(0, 'utf8')).map(sectionsOf)));
