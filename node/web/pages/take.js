// Everything that there is about a patient, as one file for another hospital, program or country.
import { bundleOf } from '../js/bundle.js';
import { utf8 } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { labelsByTag } from '../js/labels.js';
import { getAll, post } from '../js/node.js';
import { words } from '../words/words.js';
import { gapLines, gapWarning, overviewOf } from './gaps.js';
import { ownImplants } from './my_implants.js';
import { ownPurpose } from './my_records.js';
import { failures, isMisfiled, openRecords } from './record_list.js';
import { otherChartsNote } from './own_charts.js';
import { incompleteNote } from './records/for_another.js';
import { doing, h, lead, nothing, present, save, say, summary, troubleWords } from './view.js';

const AT_ONCE = 64;
const CAUSES = new Map([['custodian.unreachable', 'unreachable'], ['record.damaged', 'lost'], ['record.not_held', 'lost']]);

/** A reader of the file must not take a corrected record for a valid one. */
async function currentRecords({ me, patient }, { charts = [patient] }) {
  const lists = await Promise.all(charts.map(async (chart) =>
    (await getAll(me, '/v1/records', { patient: chart, for_reader: me.did }, 'records', 'before')).map((each) => ({ ...each, chart }))));
  return lists.flat().filter((each) => each.newest === each.record && each.servable);
}

export async function show(here) {
  const first = await overviewOf(here, here.patient, { export: true });
  const [place, told] = [h('div'), h('div', { class: 'stack' })];
  let drawn = 0;
  async function draw(overview) {
    const turn = drawn += 1;
    const records = await currentRecords(here, overview);
    if (turn === drawn) place.replaceChildren(...present([offer(here, records, told) || (!overview.incomplete && nothing(words('records.none')))]));
  }
  await draw(first);
  const warning = gapWarning(here, here.patient, first, (overview) => draw(overview).catch((error) => say(troubleWords(error), true)));
  const isWarned = first.incomplete?.some(({ cause }) => cause === 'linked');
  return [h('h1', {}, words('page.take')), lead(words('take.lead')), incompleteNote(here),
    !isWarned && await otherChartsNote(here), ...warning, h('div', { class: 'stack' },
    h('section', { class: 'card stack' }, h('h2', {}, words('take.readable')), h('p', {}, words('take.document')),
      h('p', {}, h('a', { class: 'button main', id: 'to-document', href: '#document/make' }, words('take.pdf')))), place, ownImplants(here))];
}

function offer(here, records, told) {
  const ready = records.filter((record) => !record.waits_until).length;
  return ready > 0 && h('section', { class: 'card stack' }, h('h2', {}, words('take.data')), h('p', {}, words('take.what', { count: ready })),
    records.length > ready && h('p', {}, words('records.waits', { count: records.length - ready })),
    h('p', { class: 'soft' }, words('take.careful')),
    h('div', { class: 'row' }, h('button', { id: 'take', onclick: doing(() => take(here, told)) }, words('take.save'))), told,
    summary(words('take.format'), h('p', {}, words('take.fhir'))));
}

/** Save the records that there are now. The file itself says what it lacks. */
async function take(here, told) {
  const { me, patient, names } = here;
  // First, so that the list has every record that is not reported as missing.
  const { incomplete = [], charts } = await overviewOf(here, patient);
  const ready = (await currentRecords(here, { charts })).filter((record) => !record.waits_until);
  const failed = [];
  for (let at = 0; at < ready.length; at += AT_ONCE) {
    const refused = await openRecords(here, ready.slice(at, at + AT_ONCE), ownPurpose(here), told);
    failed.push(...refused.filter((each) => !isMisfiled(each)));
    if (here.me !== me) return; // They have signed out.
  }
  const read = ready.filter(({ record }) => here.opened.has(record));
  told.replaceChildren();
  // A file without records looks like a patient without any.
  if (!read.length) throw failed[0]?.error ?? new Trouble('record.not_found', 'no record is left');
  const labels = await labelsIn(here, read);
  const records = read.map((record) => ({ ...record, ...here.opened.get(record.record), hospital: names.hospital(record.custodian) }))
    .map((record) => ({ ...record, about: aboutOf(record, labels) }));
  // The records are hers to take also while her name cannot be read.
  const { patients: [person] = [] } = await post(me, '/v1/patient-names/show', { patients: [patient], details: true }).catch((error) => {
    if (!(error.status >= 500)) throw error;
    return {};
  });
  const bundle = bundleOf(patient, records, [...incomplete, ...failed.map(gapOf)], person);
  save(utf8(JSON.stringify(bundle)), `health-records-${patient.slice(-6)}.json`, 'application/fhir+json');
  told.replaceChildren(h('p', { id: 'taken' }, words('take.done', { count: read.length })), ...failures(here, failed));
  if (incomplete.length) told.append(h('p', { role: 'alert' }, words('take.incomplete')), ...gapLines(here, incomplete));
}

/** The labels of some records' tags. A hospital that is down, or does not answer this reader, explains none. */
async function labelsIn({ me, network }, records) {
  const charts = new Set(records.filter(({ tags }) => tags.length).map(({ chart }) => chart));
  const known = await Promise.all([...charts].map((patient) => labelsByTag({ me, network, patient }).catch(() => [])));
  return new Map(known.flatMap((ofChart) => [...ofChart]));
}

/** A record with an unexplained tag counts as restricted, so that the next system does not take it for an ordinary one. */
const aboutOf = ({ details: { name, type, date } = {}, category, categories = [category], tags, entered_in_error: isWithdrawn }, labels) => (
  { name, type, date, categories, labels: [...new Set(tags.map((tag) => labels.get(tag) ?? 'R'))], isWithdrawn });

const gapOf = ({ record, error }) => ({ member: record.custodian, cause: CAUSES.get(error.code) ?? 'unknown', types: [], records: [record.record] });
