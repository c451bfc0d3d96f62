// Reads listed records with their `content` as JSON from standard input, and prints the lines of their summary by section.
import { readFileSync } from 'node:fs';
import './document.mjs';
import { RecordFile } from '../../../node/web/pages/record_list.js';
import { summarise } from '../../../node/web/pages/summary/summary.js';
import { loadWords, loadWordsOf } from '../../../node/web/words/words.js';

await loadWords('en', true);
await loadWordsOf('chart');
const records = JSON.parse(readFileSync(0, 'utf8'));
const opened = new Map(records.map(({ record, content }) => [record, { content: new TextEncoder().encode(content) }]));
const file = new RecordFile({ me: { kind: 'staff' }, names: { hospital: String }, opened }, '', undefined, { kinds: [] });
const summary = summarise(file.contents(records), new Date().toISOString());
const sections = Object.fromEntries(summary.sections.map(({ id, lines }) => [id, lines]));
process.stdout.write(JSON.stringify({ ...sections, lastStay: summary.lastStayOutside('south') }));
