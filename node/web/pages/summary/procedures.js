// Implants, operations and vaccinations.
import { words } from '../../words/words.js';
import { alike, day, instant, keysOf, line, list, named, Section, string, yearsBetween } from './entries.js';

const SHOWN_MAX = 8;
const YEARS_MAX = 10;
const SURGERY = /e[ck]tom|plast[yi]|otom|ostom|surg|implant|replacement|bypass|transplant|graft|ca?esarean|stent|pacemaker|amputat|excision|repair|insertion|[ck]atheter|dialys|chemotherap|radiotherap|transfusion|operation|prothese|resektion|schrittmacher/i;
const ROUTINE = /screening|assess|reconciliation|referral|guidance|education|examination|\btest\b|typing|measurement|evaluation|auscultation|titer|culture|urinalysis|hemogram|review of systems|consultation|detection|antibody|assay|smear|counsel|dental care|postoperative care|x-ray|ultrasound|\bstudy\b|administration of vaccine|plaque/i;

export const isOperation = (title) => SURGERY.test(title);
export const isRoutine = (title) => !isOperation(title) && ROUTINE.test(title);

const hasStatus = (...statuses) => ({ resource }) => statuses.includes(resource.status);
// A count from a part of the records would be too low.
const counted = (key, same) => same.length > 1 && !same.some(({ isPartial }) => isPartial) && words(key, { count: same.length });
const isOld = ({ when }, now) => instant(when) !== 0 && yearsBetween(when, now) > YEARS_MAX;

export function procedures(entries, devices, now) {
  const section = new Section('procedures');
  const udi = ({ resource }) => string(list(resource.udiCarrier)[0]?.carrierHRF) || string(list(resource.udiCarrier)[0]?.deviceIdentifier);
  const deviceName = ({ resource }) => named(resource.type) || string(list(resource.deviceName)[0]?.name) || string(resource.modelNumber);
  for (const same of alike(section.without('chart.left.unused', section.valid(devices), hasStatus('inactive'), deviceName), (each) => [udi(each)])) {
    const name = deviceName(same[0]);
    const about = { value: udi(same[0]), when: day(same[0].when), notes: [words('chart.device')], mark: name ? '' : 'check' };
    section.lines.push(line(same, { title: name || words('chart.unnamedDevice'), ...about }));
  }
  const nameOf = ({ resource }) => named(resource.code) || words('chart.unnamedProcedure');
  const done = section.without('chart.left.notDone', section.valid(entries), hasStatus('not-done', 'preparation'), nameOf);
  const lines = [];
  for (const same of alike(done, ({ resource }) => keysOf(resource.code))) {
    const title = nameOf(same[0]);
    const notes = [counted('chart.times', same), hasStatus('stopped')(same[0]) && words('chart.brokenOff')];
    if (isRoutine(title)) section.leave('chart.left.routine', same, title);
    else lines.push(line(same, { rank: isOperation(title) ? 1 : 2, title, notes }));
  }
  section.showSome(lines, SHOWN_MAX, 'chart.left.procedures', (each) => each.rank > 1 && isOld(each, now));
  return section.done();
}

export function immunisations(entries, now) {
  const section = new Section('immunisations');
  const nameOf = ({ resource }) => named(resource.vaccineCode) || words('chart.unnamedVaccine');
  const given = section.without('chart.left.notGiven', section.valid(entries), hasStatus('not-done'), nameOf);
  const lines = alike(given, ({ resource }) => keysOf(resource.vaccineCode))
    .map((same) => line(same, { title: nameOf(same[0]), notes: [counted('chart.doses', same)] }));
  section.showSome(lines, SHOWN_MAX, 'chart.left.vaccines', (each) => isOld(each, now));
  return section.done();
}
