// Medicines: one line for each substance and place of use, with the newest dose and every doubt about it.
import { words } from '../../words/words.js';
import { dosageOf, dosagesIn } from './dosage.js';
import { Elements, ratioWords } from './elements.js';
import {
  alike, byWhom, day, dayAndHospital, dayWords, instant, keysOf, line, list, named, notesOf, Section, statusWords, string, unique, yearsBetween,
} from './entries.js';
import { periodWords, phaseOf } from './timing.js';

export const MEDICINES = ['MedicationRequest', 'MedicationStatement', 'MedicationDispense', 'MedicationAdministration'];
// What was handed out or given this recently may still act, and nobody else may have told of it.
const RECENT_YEARS = 0.5;
const PROPOSED = ['proposal', 'plan', 'option'];
const ENDED = ['completed', 'stopped', 'cancelled', 'not-taken', 'declined', 'not-done'];
const PLANNED = ['draft', 'intended', 'preparation'];
const SALTS = /(?<=\S) (hydrochloride|hcl|sodium|potassium|calcium|sulfate|maleate|tartrate|succinate|besylate|mesylate|fumarate|citrate|acetate|phosphate)$/;
const PLACES = Object.entries({
  skin: /cream|creme|ointment|salbe|topical|lotion|transdermal/i, eye: /ophthalmic|\beye|augen/i, nose: /nasal|nasen/i, lung: /inhal/i, ear: /\botic|ohren/i,
});

/** "propranolol hydrochloride 40 MG Oral Tablet" is propranolol. A product of two substances is neither, and B12 is not B6. */
function substance(name) {
  const place = PLACES.find(([, pattern]) => pattern.test(name))?.[0] ?? '';
  const parts = name.toLowerCase().replace(/^\d+ hr /, '').split(' / ')
    .map((part) => part.replace(/(\s\d|[[(,]|(?<=[a-z]{4})\d).*$/, '').trim().replace(SALTS, ''));
  return parts[0] ? `${parts.sort().join('+')}@${place}` : '';
}

function stateOf({ resource, type, when }, now) {
  // A dose that is tapered has several periods. The medicine ends with the last one.
  const periods = resource.effectivePeriod ? [resource.effectivePeriod] : dosagesIn(resource).map((dosage) => dosage?.timing?.repeat?.boundsPeriod);
  const hasEnded = periods.length > 0 && periods.every((period) => phaseOf(period, now) < 0);
  const isRecent = resource.status === 'completed' && yearsBetween(string(resource.effectivePeriod?.end) || when, now) < RECENT_YEARS;
  if (resource.doNotPerform === true) return 'forbidden';
  if (isRecent && type === 'MedicationDispense') return 'dispensed';
  if (isRecent && type === 'MedicationAdministration') return 'given';
  if (ENDED.includes(resource.status)) return 'ended';
  if (PLANNED.includes(resource.status) || PROPOSED.includes(resource.intent)) return 'planned';
  return hasEnded ? 'ended' : 'current';
}

/** The coded medicine of an entry, and its name. A preparation without a name is called by its ingredients. */
export function medicineName(entry, find) {
  const { medicationCodeableConcept, medicationReference } = entry.resource;
  const medication = find(entry, medicationReference);
  const concept = [medicationCodeableConcept, medication?.code].find(named);
  const ingredients = list(medication?.ingredient).map((each) =>
    `${named(each?.itemCodeableConcept) || string(each?.itemReference?.display) || '?'} ${Elements.read(each?.strength, [], ratioWords)}`.trim());
  return { concept, name: named(concept) || string(medicationReference?.display) || ingredients.join(' / ') };
}

/** In words: whether one entry's medicine is taken (`state`), and why (`reason`). `isPlain`: it is simply current. */
export function medicineFacts(entry, find, now) {
  const { resource, type } = entry;
  const [state, status] = [stateOf(entry, now), statusWords(resource.status) || words('records.noStatus')];
  const isActive = ['active', 'in-progress'].includes(resource.status);
  const proposed = PROPOSED.includes(resource.intent) && words('chart.proposed');
  const isDone = resource.status === 'completed';
  const said = state === 'forbidden' ? [words('chart.forbidden'), proposed, resource.status && !isActive && status]
    : isDone && type === 'MedicationAdministration' ? [words('chart.given')]
    : isDone && type === 'MedicationDispense' ? [words('chart.handedOut')]
    : state === 'ended' && !ENDED.includes(resource.status) ? [words('chart.endedByDates', { status })]
    : [proposed, !(proposed && isActive) && (resource.status === 'on-hold' ? words('chart.onHold') : status)];
  const period = Elements.read(resource.effectivePeriod, [], periodWords);
  const reason = unique([...list(resource.reasonCode).map(named),
    ...list(resource.reasonReference).map((each) => string(each?.display) || named(find(entry, each)?.code))]).join(', ');
  return {
    state: unique([...said, period]).join(', '), isPlain: state === 'current' && isActive && !period,
    reason: reason && words(state === 'forbidden' ? 'chart.because' : 'chart.for', { reason }),
  };
}

export function medicines(entries, find, now) {
  const section = new Section('medicines');
  const all = section.valid(entries).map((entry) => {
    const { concept, name } = medicineName(entry, find);
    return {
      ...entry, keys: keysOf(concept, substance(name)), state: stateOf(entry, now), title: name || words('chart.unnamedMedicine'),
      dosage: dosageOf(entry.resource, now).text, facts: medicineFacts(entry, find, now),
    };
  });
  for (const same of alike(all, ({ keys }) => keys)) {
    const of = (state) => same.filter((entry) => entry.state === state);
    for (const forbidden of alike(of('forbidden'), ({ title, dosage }) => [`${title}\n${dosage}`])) {
      const notes = forbidden.flatMap(({ facts, resource }) => [facts.state, facts.reason, ...notesOf(resource)]);
      section.lines.push(line(forbidden, { title: forbidden[0].title, value: forbidden[0].dosage, notes, mark: 'danger', stressed: [forbidden[0].facts.state], isWarning: true }));
    }
    const current = ['current', 'given', 'dispensed'].map(of).find(({ length }) => length);
    if (current) section.lines.push(medicineLine(same, current, find, now));
    for (const state of current ? [] : ['ended', 'planned']) {
      for (const entry of of(state)) section.leave(state === 'ended' ? 'chart.left.ended' : 'chart.left.planned', entry, entry.title);
    }
  }
  return section.done();
}

/** The current entries that say something else than the newest one, each once. */
function othersOf([newest, ...others]) {
  const doubtOf = ({ facts, state }) => (facts.isPlain || state !== 'current' ? '' : facts.state);
  const said = (entry) => [entry.title, entry.dosage, doubtOf(entry)].filter(Boolean).join(', ');
  return alike(others.filter((entry) => said(entry) !== said(newest)), (entry) => [`${said(entry)}\n${entry.hospital}`])
    .map(([entry]) => ({ ...entry, text: `${said(entry)} (${dayWords(entry.when)}, ${entry.hospital})` }));
}

/** Another current order of a substance. Its date matters if only its dose differs from the `newest`, or if it is old. */
const besideLine = (entry, newest) => line([entry], {
  title: entry.title, value: entry.dosage || words('chart.noDose'), stressed: [entry.facts.state], isDated: entry.title === newest.title || yearsBetween(entry.when, newest.when) > 1,
  notes: [!entry.facts.isPlain && entry.facts.state, entry.facts.reason, ...notesOf(entry.resource)],
});

function medicineLine(same, current, find, now) {
  const [newest] = current;
  const { resource, facts, state } = newest;
  // A hospital's newest order probably replaces its older ones, but not one of the same weeks: that may be the evening's dose.
  const isBeside = (entry) => entry.title !== newest.title || entry.hospital !== newest.hospital || yearsBetween(entry.when, newest.when) < 1 / 12;
  const others = othersOf(current);
  const naming = (key, some) => some.length > 0 && words(key, { others: some.map(({ text }) => text).join('; ') });
  const stopped = same.find((entry) => instant(entry.when) > instant(newest.when) && ['stopped', 'not-taken'].includes(entry.resource.status));
  const years = Math.floor(yearsBetween(newest.when, now));
  const beside = state === 'current' ? others.filter(isBeside) : [];
  const alsoCurrent = naming('chart.alsoCurrent', beside);
  const doubts = [
    alsoCurrent,
    stopped && words(stopped.resource.status === 'stopped' ? 'chart.stoppedAt' : 'chart.notTakenAt', dayAndHospital(stopped)),
    newest.when ? years > 0 && words('chart.stillTaken', { count: years }) : words('chart.undated'),
  ].filter(Boolean);
  const given = same.find((entry) => entry.state === 'given');
  const prescriber = byWhom(find, newest, resource.requester, resource.informationSource, list(resource.performer).map((each) => each?.actor));
  return line([newest, ...same], {
    stressed: [facts.state, ...doubts],
    folded: [prescriber],
    beside: { note: alsoCurrent, lines: beside.map((entry) => besideLine(entry, newest)) },
    rank: state === 'given' ? 2 : 1,
    title: newest.title,
    value: newest.dosage || words('chart.noDose'),
    mark: doubts.length || !newest.keys.some(Boolean) ? 'check' : '',
    hospitals: unique(current.map(({ hospital }) => hospital)),
    notes: [
      facts.reason, prescriber,
      state === 'dispensed' ? words('chart.dispensed') : state === 'current' && !facts.isPlain && facts.state,
      given && words('chart.lastGiven', { day: dayWords(given.when) }), ...notesOf(resource), ...doubts,
      state === 'current' ? naming('chart.olderOrders', others.filter((entry) => !isBeside(entry))) : naming('chart.before', others),
    ],
  });
}
