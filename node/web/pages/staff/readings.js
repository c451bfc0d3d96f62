// What a privacy officer looks into: who of ours read elsewhere or here, who else read here, and who was refused.
import { getAll } from '../../js/node.js';
import { words } from '../../words/words.js';
import { counted, together } from '../names.js';
import { html } from '../template.js';
import { named } from './case_words.js';
import { groundOf, isByPatient } from './grounds.js';
import { blockLink, exportButton, table, timeSpan } from './table.js';

const DAY_MS = 86_400_000;

/** @param {any} line */
const isExport = ({ action, detail }) => action === 'pull-cohort' && detail === 'export';
/** @param {any[]} lines */
const whatOf = (lines) => (isExport(lines[0]) ? words('readings.exports', { count: lines.length }) : counted(lines));

/**
 * The question that a line of the trail belongs to; null if it is of no interest here.
 * `member` is the reader's hospital, `custodian` the record's, and `sponsor` the patient's. 'own': our staff read our
 * record. 'elsewhere': they read another hospital's. 'here': others read our record, or our patient's.
 * @param {any} line
 * @param {string[]} ours this hospital, and those that it has taken over
 */
function finding(line, ours) {
  if (isExport(line)) return 'export';
  // Patients who read their own records are none of the hospital's people.
  if (line.action !== 'read' || isByPatient(line)) return null;
  if (line.outcome !== 'ok') return 'refused';
  if (!line.served) return null; // It was permitted, and nobody has read anything.
  if (ours.includes(line.member)) return ours.includes(line.custodian) ? 'own' : 'elsewhere';
  return ours.includes(line.custodian) || ours.includes(line.sponsor) ? 'here' : null;
}

/**
 * @param {any} here
 * @param {number} days
 */
export async function recentReadings({ me, names }, days) {
  const query = { member: me.member, from: new Date(Date.now() - days * DAY_MS).toISOString() };
  /** @type {[any[], { name: string, predecessors?: string[] }[]]} */
  const [lines, members] = await Promise.all([
    getAll(me, '/v1/audit/network', query, 'entries', 'after'), getAll(me, '/v1/members', {}, 'members', 'after'),
  ]);
  names.learn(lines);
  const ours = [me.member, ...members.find(({ name }) => name === me.member)?.predecessors ?? []];
  const found = lines.reverse().map((line) => ({ ...line, finding: finding(line, ours) })).filter((line) => line.finding);
  await names.lookPatients(found.map(({ patient }) => patient).filter(Boolean), me);
  const rows = together(found, (/** @type {any} */ line) => [line.finding, line.actor, line.patient, groundOf(line)]).map((/** @type {any[]} */ same) => {
    const [line] = same;
    const { name, about } = names.person(line.actor);
    return {
      data: { finding: line.finding },
      events: () => same.map((each) => ({
        time: each.time,
        cells: [[name, about].filter(Boolean), each.patient && names.patient(each.patient), whatOf([each]), groundOf(each),
          words(`readings.${each.finding}`), each.height, each.record],
      })),
      cells: [timeSpan(same), named(name, about), line.patient && html`<a href="#log/${encodeURIComponent(line.patient)}">${names.patient(line.patient)}</a>`,
        whatOf(same), groundOf(line), words(`readings.${line.finding}`), blockLink(line.height)],
    };
  });
  const titles = ['table.when', 'table.who', 'officer.patient', 'table.what', 'readings.basis', 'inbox.kind', 'officer.block'].map((key) => words(key));
  const download = exportButton('access-log.csv', [...titles.slice(1), words('table.reference')]);
  return html`<div><h2>${words('readings.days', { count: days })}</h2><p class="soft">${words('readings.lead')}</p></div>
    ${rows.length ? table(titles, rows, download) : html`<p class="none">${words('readings.none')}</p>`}`;
}
