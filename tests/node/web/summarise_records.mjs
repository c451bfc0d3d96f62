// Reads `now` and `charts` as JSON from standard input, each chart a list of records with their `content`.
// Prints the lines of each chart's screen by section. With `isPrinted`, also what its printed document says.
import { readFileSync } from 'node:fs';
import { drawn } from './document.mjs';
import { sightOf } from './chart_page.mjs';
import { Contents } from '../../../node/web/pages/chart/contents.js';
import { printedRecords } from '../../../node/web/pages/printed_records.js';
import { RecordFile } from '../../../node/web/pages/record_list.js';
import { loadWordsOf } from '../../../node/web/words/words.js';

await loadWordsOf('document');
const { now, charts, isPrinted } = JSON.parse(readFileSync(0, 'utf8'));
Date.now = () => Date.parse(now);

function paperOf(file) {
  const { summary, records } = printedRecords(file);
  return {
    summary: sightOf(drawn(summary), 'print').entries,
    records: drawn(records).all('.printed-record').map((record) => ({
      cautions: record.all('.caution').map(({ wording }) => wording),
      facts: Object.fromEntries(record.all('dt').map((label) => [label.wording, label.nextSibling.wording])),
    })),
  };
}

function sectionsOf(records) {
  const opened = new Map(records.map(({ record, content }) => [record, { content: new TextEncoder().encode(content) }]));
  const file = new RecordFile({ me: { kind: 'staff' }, names: { hospital: String }, opened }, '', undefined, { kinds: [] });
  file.listed = new Map(records.map((each) => [each.record, each]));
  const contents = new Contents(file, now, false);
  const { summary } = contents;
  const sections = Object.fromEntries(summary.sections.map(({ id }) => [id, contents.section(id).lines]));
  const foldedMedicines = summary.sections.find(({ id }) => id === 'medicines').leftOut.flatMap(({ named }) => named.map(({ name }) => name));
  return { ...sections, folded: { medicines: foldedMedicines }, lastStay: summary.lastStay(({ hospital }) => hospital !== 'south'), missingList: summary.missingList, paper: isPrinted && paperOf(file) };
}

process.stdout.write(JSON.stringify(charts.map(sectionsOf)));
