// Implants, operations and vaccinations.
import { words } from '../../words/words.js';
import { isOfCancelledVisit, visitWords, withoutVisitNote } from './cancellations.js';
import { alike, alsoSentOf, day, grouped, line, list, named, notesOf, qualifiersOf, Section, statusWords, string } from './entries.js';

// These words only decide the order of the lines, and their signs on the timeline.
const SURGERY = /e[ck]tom|plast[yi]|otom|ostom|surg|implant|replacement|bypass|transplant|graft|ca?esarean|stent|pacemaker|amputat|excision|repair|insertion|[ck]atheter|dialys|chemotherap|radiotherap|transfusion|operation|prothese|resektion|schrittmacher/i;
const ROUTINE = /screening|assess|reconciliation|referral|guidance|education|examination|\btest\b|typing|measurement|evaluation|auscultation|titer|culture|urinalysis|hemogram|review of systems|consultation|detection|antibody|assay|smear|counsel|dental care|postoperative care|x-ray|ultrasound|\bstudy\b|administration of vaccine|plaque/i;

export const isOperation = (title) => SURGERY.test(title);
export const isRoutine = (title) => !isOperation(title) && ROUTINE.test(title);

const hasStatus = (...statuses) => ({ resource }) => statuses.includes(resource.status);

/** A letter repeats what the EHR has. So entries of one day are one event, unless their clock times differ. */
function countEvents(same) {
  const days = grouped(same, (entry) => (entry.when.length < 'YYYY-MM-DD'.length ? entry : day(entry.when)));
  const countTimes = (ofDay) => new Set(ofDay.filter(({ when }) => when.includes('T')).map(({ at }) => at)).size;
  return [...days.values()].reduce((sum, ofDay) => sum + (countTimes(ofDay) || 1), 0);
}

// A count from a part of the records would be too low.
const counted = (key, same) => countEvents(same) > 1 && !same.some(({ isPartial }) => isPartial) && words(key, { count: countEvents(same) });
const remarksOf = ({ resource, visitCancellation }) => [resource.status === 'stopped' ? words('chart.brokenOff') : !['completed', 'active'].includes(resource.status) && statusWords(resource.status),
  ...qualifiersOf(resource.code), ...list(resource.bodySite).map(named), visitWords({ visitCancellation }), ...withoutVisitNote(notesOf(resource))];

export function devices(entries, operations, find) {
  const section = new Section('devices');
  const implanted = new Set(operations.flatMap((entry) => list(entry.resource.focalDevice).map((each) => find(entry, each?.manipulated))));
  const used = new Set(entries.map((entry) => find(entry, entry.resource.device)));
  // Software and analysers are Devices too.
  const isEquipment = ({ type, resource }) => type === 'Device' && !resource.patient && !implanted.has(resource) && !used.has(resource);
  const udi = ({ resource }) => string(list(resource.udiCarrier)[0]?.carrierHRF) || string(list(resource.udiCarrier)[0]?.deviceIdentifier);
  const ownName = (device) => named(device?.type) || string(list(device?.deviceName)[0]?.name) || string(device?.modelNumber);
  // A statement of use only refers to its device.
  const deviceName = (entry) => ownName(find(entry, entry.resource.device) ?? entry.resource) || string(entry.resource.device?.display);
  const own = section.without('chart.left.equipment', section.valid(entries), isEquipment, deviceName);
  const inUse = section.without('chart.left.unused', own, hasStatus('inactive'), deviceName);
  for (const same of alike(inUse, (each) => [deviceName(each), udi(each) || each.record, remarksOf(each)])) {
    const name = deviceName(same[0]);
    section.lines.push(line(same, { title: name || words('chart.unnamedDevice'), value: udi(same[0]), notes: remarksOf(same[0]), mark: name ? '' : 'check' }));
  }
  return section.done();
}

export function procedures(entries) {
  const section = new Section('procedures');
  const nameOf = ({ resource }) => named(resource.code) || words('chart.unnamedProcedure');
  const done = section.without('chart.left.notDone', section.valid(entries), hasStatus('not-done'), nameOf);
  // Only what was also sent may say that an attempt has failed.
  for (const same of alike(done, (each) => [nameOf(each), each.hospital, remarksOf(each), alsoSentOf(each.resource)])) {
    const title = nameOf(same[0]);
    section.lines.push(line(same, {
      rank: isOperation(title) ? 1 : isRoutine(title) ? 3 : 2, group: isOfCancelledVisit(same[0]) ? 'cancelledVisit' : '', title,
      notes: [counted('chart.times', same), ...remarksOf(same[0])], stressed: [visitWords(same[0])],
    }));
  }
  return section.done();
}

export function immunisations(entries) {
  const section = new Section('immunisations');
  const nameOf = ({ resource }) => named(resource.vaccineCode) || words('chart.unnamedVaccine');
  const given = section.without('chart.left.notGiven', section.valid(entries), hasStatus('not-done'), (each) => [nameOf(each), ...notesOf(each.resource)].join(', '));
  const reactionsOf = ({ resource }) => list(resource.reaction).map((each) =>
    words('chart.reaction', { sign: string(each?.detail?.display) || named(each?.manifestation?.concept) || words('chart.noText') }));
  for (const same of alike(given, (each) => [nameOf(each), each.hospital, remarksOf(each), reactionsOf(each)])) {
    const stressed = reactionsOf(same[0]);
    section.lines.push(line(same, { title: nameOf(same[0]), mark: stressed.length ? 'check' : '', stressed, notes: [counted('chart.doses', same), ...stressed, ...remarksOf(same[0])] }));
  }
  return section.done();
}
