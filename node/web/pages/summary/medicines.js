// Medicines: a line for each name, dose and hospital. Recent stops stay in sight, and a line names what contradicts it.
import { words } from '../../words/words.js';
import { dated, isBefore, newestFirst, yearsOld } from './dates.js';
import { denialLines, isDenial } from './denials.js';
import { dosageOf, dosagesIn } from './dosage.js';
import { Elements, ratioWords } from './elements.js';
import {
  aboutOther, alike, byWhom, codedAs, codings, dayWords, inOrderOfAge, line, list, named, narrativeOf, notesOf, relating, Section, specificCodes, statusWords, string,
  unique, wordsIn, writtenName,
} from './entries.js';
import { periodWords, phaseOf } from './timing.js';

export const MEDICINES = ['MedicationRequest', 'MedicationStatement', 'MedicationDispense', 'MedicationAdministration'];
const SINGLE_EVENTS = ['MedicationDispense', 'MedicationAdministration'];
// What was handed out or given this recently may still act, and nobody else may have told of it.
const RECENT_YEARS = 0.5;
const STOP_YEARS = 1;
// British systems call a prescription completed once it is issued. A course that has just ended may also explain today's signs.
const COURSE_YEARS = 1 / 12;
const PROPOSED = ['proposal', 'plan', 'option'];
const STOPPED = ['stopped', 'cancelled', 'not-taken', 'declined', 'not-done'];
const GROUPS = { forbidden: '', current: '', stopped: 'stopped', lapsed: 'stopped', completed: 'stopped', given: 'given', planned: 'planned' };
const PLANNED = ['draft', 'intended', 'preparation'];
const SALTS = /(?<=\S) (hydrochloride|hcl|sodium|potassium|calcium|sulfate|maleate|tartrate|succinate|besylate|mesylate|fumarate|citrate|acetate|phosphate)$/;
const PLACES = Object.entries({
  skin: /cream|creme|ointment|salbe|topical|lotion|transdermal/i, eye: /ophthalmic|\beye|augen/i, nose: /nasal|nasen/i, lung: /inhal/i, ear: /\botic|ohren/i,
});

/** "propranolol hydrochloride 40 MG Oral Tablet" is related to propranolol. A product of two substances is neither, and B12 is not B6. */
function substance(name) {
  const place = PLACES.find(([, pattern]) => pattern.test(name))?.[0] ?? '';
  const parts = name.toLowerCase().replace(/^\d+ hr /, '').split(' / ')
    .map((part) => part.replace(/(\s\d|[[(,]|(?<=[a-z]{4})\d).*$/, '').trim().replace(SALTS, ''));
  return parts[0] ? `${parts.sort().join('+')}@${place}` : '';
}

// Many unrelated products begin with one of these.
const FAMILIES = /^(insulin|vitamine?|sodium|natrium|potassium|kalium|calcium|magnesium|acide?|human|product|oral|unknown|other)$/;

/** The first word of each of a medicine's names, and all their words. */
function spelling(names) {
  const all = names.map((name) => wordsIn(name).filter((word) => /^\p{L}{4}/u.test(word)));
  return { heads: all.map(([head]) => head).filter((head) => head && !FAMILIES.test(head)), all: all.flat() };
}

/** A stop of apixaban also concerns "Eliquis (apixaban)", "Apixaban tablets", and a product of two substances. */
const mayConcern = ({ spelled: a }, { spelled: b }) => a.heads.some((head) => b.all.includes(head)) || b.heads.some((head) => a.all.includes(head));

const isReported = ({ reportedBoolean, reportedReference }) => reportedBoolean === true || Boolean(reportedReference);
// US Core writes a medicine that the patient reports taking as a reported plan.
const isProposed = (resource) => PROPOSED.includes(resource.intent) && !(resource.intent === 'plan' && isReported(resource));

function stateOf({ resource, type, when }, now) {
  // A dose that is tapered has several periods. The medicine ends with the last one.
  const periods = resource.effectivePeriod ? [resource.effectivePeriod] : dosagesIn(resource).map((dosage) => dosage?.timing?.repeat?.boundsPeriod);
  if (resource.doNotPerform === true) return 'forbidden';
  if (STOPPED.includes(resource.status)) return 'stopped';
  if (resource.status === 'completed') {
    if (resource.statusReason) return 'stopped';
    // A note may be the reason for a stop, written on the day of the last change.
    const ends = [...periods, resource.dispenseRequest?.validityPeriod].map((period) => period?.end);
    const last = dated([when, ...ends, resource.note && resource.meta?.lastUpdated].map(string).sort().at(-1), now);
    if (SINGLE_EVENTS.includes(type)) return yearsOld(last, now) > RECENT_YEARS ? 'ended' : 'given';
    return last.isFuture || yearsOld(last, now) < COURSE_YEARS ? 'completed' : 'ended';
  }
  if (PLANNED.includes(resource.status) || isProposed(resource)) return 'planned';
  return periods.length > 0 && periods.every((period) => phaseOf(period, now) < 0) ? 'lapsed' : 'current';
}

/** Whether an entry speaks against taking its medicine. Some systems call every ended order completed, and give the reason in a note. */
const isHalt = ({ state, said, resource }) => ['stopped', 'forbidden'].includes(state) || resource.status === 'on-hold'
  || (['completed', 'ended'].includes(state) && said.length > 0 && !SINGLE_EVENTS.includes(resource.resourceType));

/** The latest day on which a medicine can have been stopped. The day of its order says nothing about that. */
const stoppedBy = ({ resource, now }) => dated([resource.effectivePeriod?.end, resource.meta?.lastUpdated].map(string).find(Boolean) ?? '', now);

/** Each ingredient of a Medication with its strength. */
export const ingredientsOf = (medication, entry, find) => list(medication?.ingredient).map((each) => {
  const item = named(each?.itemCodeableConcept) || string(each?.itemReference?.display) || named(find(entry, each?.itemReference)?.code);
  return `${item || '?'} ${Elements.read(each?.strength, [], ratioWords)}`.trim();
});

/** The coded medicine of an entry, and its name, and what it contains. A preparation without a name is called by its ingredients. */
export function medicineName(entry, find) {
  const { medicationCodeableConcept, medicationReference } = entry.resource;
  const medication = find(entry, medicationReference);
  const concept = [medicationCodeableConcept, medication?.code].find(named);
  const ingredients = ingredientsOf(medication, entry, find);
  // A bare number, such as a German PZN, is the last choice.
  return { concept, ingredients, form: writtenName(medication?.form), name: (writtenName(concept) && named(concept)) || string(medicationReference?.display) || ingredients.join(' / ') || named(concept) };
}

/** In words: whether one entry's medicine is taken (`state`), and why (`reason`). `isPlain`: it is simply current. */
export function medicineFacts(entry, find, now) {
  const { resource, type } = entry;
  const [state, status] = [stateOf(entry, now), statusWords(resource.status) || words('records.noStatus')];
  const isActive = ['active', 'in-progress'].includes(resource.status);
  const proposed = isProposed(resource) && words('chart.proposed');
  const isDone = resource.status === 'completed';
  const said = state === 'forbidden' ? [words('chart.forbidden'), proposed, resource.status && !isActive && status]
    : isDone && type === 'MedicationAdministration' ? [words('chart.given')]
    : isDone && type === 'MedicationDispense' ? [words('chart.handedOut')]
    : state === 'lapsed' ? [words('chart.endedByDates', { status })]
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
    const { concept, name, ingredients, form } = medicineName(entry, find);
    const [state, facts] = [stateOf(entry, now), medicineFacts(entry, find, now)];
    return {
      ...entry, state, facts, name, title: name || words('chart.unnamedMedicine'), keys: [...specificCodes(concept), ...[name, ...ingredients].filter((each) => !each.startsWith('?')).map(substance)],
      form: name.toLowerCase().includes(form.toLowerCase()) ? '' : form,
      spelled: spelling([name, ...ingredients, ...codings(concept).map(({ display }) => string(display))]),
      contents: ingredients.length > 0 && name !== ingredients.join(' / ') ? words('chart.contains', { ingredients: ingredients.join(' / ') })
        : name ? codedAs(concept) : narrativeOf(entry.resource),
      dosage: dosageOf(entry.resource, now).text, said: notesOf(entry.resource), isDenial: state === 'current' && isDenial(concept),
    };
  });
  section.lines.push(...denialLines(all.filter((each) => each.isDenial)));
  const sameSubstance = relating(all, ({ keys }) => keys);
  const stops = all.filter(isHalt).sort(inOrderOfAge);
  const related = (entry) => (entry.state === 'current' ? [...sameSubstance(entry), ...stops.filter((stop) => mayConcern(stop, entry))] : []);
  const isOver = (entry) => entry.state === 'ended' || (entry.state === 'stopped' && yearsOld(stoppedBy(entry), now) > STOP_YEARS);
  const shown = section.without('chart.left.ended', all.filter((each) => !each.isDenial), isOver, ({ title, said }) => [title, ...said].join(', '));
  const wordsOf = ({ name, record, form, contents, dosage, state, facts, said, hospital, resource }) => [name || record, form, contents, dosage, state, facts, said, hospital, isReported(resource)];
  for (const same of alike(shown, wordsOf)) section.lines.push(medicineLine(same, unique(same.flatMap(related)), find, now));
  return section.done((a, b) => a.title.localeCompare(b.title, undefined, { sensitivity: 'base' }) || newestFirst(a, b));
}

/** What another entry says against a current one; else empty. A hospital's own earlier stop is only history. */
function conflictWords(entry, other) {
  const { state, facts, hospital } = other;
  const isOwnStop = isBefore(entry, other) || (other.said.length > 0 && !isBefore(stoppedBy(other), entry));
  const applies = state === 'current' ? entry.resource.status !== 'on-hold' : state === 'forbidden' || hospital !== entry.hospital || (state === 'stopped' && isOwnStop);
  if (isHalt(other) && applies) {
    const reason = [...other.said, state === 'forbidden' && facts.reason].filter(Boolean).join('; ');
    return aboutOther(entry, other, words(reason ? 'chart.conflictBecause' : 'chart.conflict', { state: facts.state, hospital, reason }));
  }
  if (state !== 'current') return '';
  if (other.title.toLowerCase() !== entry.title.toLowerCase()) return words('chart.alsoCurrent', { name: other.title, hospital });
  return other.dosage === entry.dosage ? '' : words('chart.otherDose', { hospital });
}

function medicineLine(same, related, find, now) {
  const [entry] = same;
  const { resource, facts, state, title, said } = entry;
  const years = Math.floor(yearsOld(resource.dateAsserted ? dated(string(resource.dateAsserted), now) : entry, now));
  const doubts = state !== 'current' ? [] : unique(related.map((other) => conflictWords(entry, other)));
  // Most long-term prescriptions are old, so their age gets no colour.
  const age = state === 'current' && years > 0 && words('chart.stillTaken', { count: years });
  const isStop = GROUPS[state] === 'stopped';
  const prescriber = byWhom(find, entry, resource.requester, resource.informationSource, list(resource.performer).map((each) => each?.actor));
  return line(same, {
    title,
    value: entry.dosage || (state === 'forbidden' ? '' : words('chart.noDose')),
    rank: Object.keys(GROUPS).indexOf(state),
    group: GROUPS[state],
    isWarning: state === 'forbidden',
    mark: state === 'forbidden' ? 'danger' : doubts.length || !entry.name ? 'check' : '',
    // Without this word, the day of the order reads as the day of the stop.
    date: isStop && resource.authoredOn && words('chart.ordered', { day: dayWords(entry.when) }),
    notes: [entry.form, entry.contents, !facts.isPlain && facts.state, isReported(resource) && words('chart.reported'), facts.reason, ...said, ...doubts, age, prescriber],
    stressed: [state !== 'given' && facts.state, ...isStop ? said : [], ...doubts],
    folded: [prescriber],
  });
}
