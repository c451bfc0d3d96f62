// Draws a patient's chart from given records, and reads it as a person does who unfolds nothing. It runs in jsdom and in a browser.
import { Chart } from '../../../node/web/pages/chart/chart.js';
import { RecordFile } from '../../../node/web/pages/record_list.js';
import { loadWords, loadWordsOf } from '../../../node/web/words/words.js';

await loadWords('en', true);
await loadWordsOf('chart');
export const NOW = Date.parse('2026-12-26T10:00:00Z');
Date.now = () => NOW;

const CATEGORIES = { Allergy: 'allergy', Medication: 'medication', Condition: 'condition', Observation: 'laboratory', Immunization: 'immunization' };
const categoryOf = ({ resourceType = '' }) => Object.entries(CATEGORIES).find(([start]) => resourceType.startsWith(start))?.[1] ?? 'document';

/**
 * Open the summary of some records, each `{hospital, content}` with a resource or a text, and perhaps its own `record`, `category` and file `details`.
 * The `silent` hospital hands nothing over, each category has `unopened` more records, and `incomplete` are the node's gaps.
 * `drawPlain` draws a patient's page. `Drawing` is another version of the chart's class.
 */
export async function openChart(records, { silent, refusal = 'custodian.unreachable', unopened = 0, incomplete, scope, widestScope, copies, recalls = [], drawPlain, Drawing = Chart } = {}) {
  const rows = records.map(({ hospital, content, record, category, ...listed }, place) =>
    ({ record: record ?? `r-${place}`, custodian: hospital, category: category ?? categoryOf(content), earlier: [], ...listed }));
  const kinds = [...new Set(rows.map(({ category }) => category))]
    .map((category) => ({ category, count: rows.filter((each) => each.category === category).length + unopened }));
  const opened = new Map(records.flatMap(({ hospital, content, details }, place) =>
    (hospital === silent ? [] : [[rows[place].record, { content: new TextEncoder().encode(typeof content === 'string' ? content : JSON.stringify(content)), details }]])));
  globalThis.fetch = async (address) => new Response(JSON.stringify({
    kinds, incomplete, scope, widestScope, ehr_copies: copies, records: rows.filter(({ category }) => new RegExp(`overview=(summary|${category})`).test(address)).sort((a, b) => a.category.localeCompare(b.category)),
  }));
  const here = { me: { kind: 'staff', member: 'South' }, names: { hospital: String, hospitals: String, contact: () => null, hasPatient: () => false, activated: new Map() }, hospitals: { member: 'South' }, opened };
  const refuse = () => Promise.reject(Object.assign(new Error(), { code: refusal }));
  const file = new RecordFile(here, 'did:key:otto', refuse, { kinds, incomplete });
  file.recalls = { recalls, unanswered: [] };
  const chart = new Drawing(file, { drawPlain });
  // Drawing takes most of the time, so the steps between the first record and the last are left out.
  const draw = file.onChange;
  file.onChange = () => {};
  await chart.open();
  (file.onChange = draw)();
  const page = document.createElement('main');
  page.append(chart.warnings, chart.failures, chart.place);
  return { chart, page, file };
}

const APART = ['TD', 'TH', 'P', 'LI', 'H2', 'H3', 'SUMMARY'];

/** Return the `text` that is in sight, and each entry in sight with its section, mark, name and cells. */
export function readChart(page, { isHidden, isUnfolded }) {
  const entries = [];
  function textOf(node, around) {
    if (node.nodeType !== node.ELEMENT_NODE) return node.nodeType === node.TEXT_NODE ? node.data : '';
    if (isHidden(node)) return '';
    const classes = node.getAttribute('class')?.split(' ') ?? [];
    const inner = { ...around, section: node.getAttribute('data-section') ?? around.section, group: node.getAttribute('data-group') ?? around.group };
    if (classes.includes('entry')) entries.push(inner.entry = { section: inner.section, group: inner.group, mark: node.getAttribute('data-mark') ?? '' });
    const isClosed = node.tagName === 'DETAILS' && !node.hasAttribute('open') && !isUnfolded(node);
    let text = '';
    for (let child = node.firstChild; child; child = child.nextSibling) if (!isClosed || child.tagName === 'SUMMARY') text += textOf(child, inner);
    const cell = classes.find((name) => ['entry', 'record', 'amount', 'range', 'date', 'source'].includes(name));
    if (cell && inner.entry) inner.entry[{ entry: 'text', record: 'name' }[cell] ?? cell] = text.replace(/\s+/g, ' ').trim();
    return APART.includes(node.tagName) ? ` ${text} ` : text;
  }
  return { text: textOf(page, {}).replace(/\s+/g, ' ').trim(), entries };
}
