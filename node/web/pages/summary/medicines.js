// Medicines: a line for each name and dose, with its hospitals. Recent stops stay in sight, and a line names what contradicts it.
import {
  APPLICATION_SITES, PLANNED_STATUSES as PLANNED, PRODUCT_FAMILIES, PROPOSED_INTENTS as PROPOSED, REPORT_DAY_NOTE, SALTS, SECTIONS, STOPPED_STATUSES as STOPPED,
} from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { isOfCancelledVisit, visitWords, withoutVisitNote } from './cancellations.js';
import { dated, isBefore, newestFirst, yearsOld } from './dates.js';
import { denialLines, isDenial } from './denials.js';
import { clinicalNotesOf, contradictsNarrative, newestLists } from './derived.js';
import { dosageOf, dosagesIn, regimenOf, withoutPastStart } from './dosage.js';
import { Elements, ratioWords } from './elements.js';
import {
  aboutOther, alike, byWhom, codedAs, codings, dayWords, inOrderOfAge, isWithdrawn, line, list, named, narrativeOf, relating, Section, specificCodes, statusWords, string,
  unique, wordsIn, writtenName,
} from './entries.js';
import { dischargeLists, isOnList, listName, listsWithout, periodsOf, withContext } from './medicine_lists.js';
import { orderNotes } from './orders.js';
import { dueDateOf, isSingleDose } from './single_doses.js';
import { stayDates } from './stays.js';
import { periodWords, phaseOf } from './timing.js';

export const MEDICINES = SECTIONS.medicines.types;
const SINGLE_EVENTS = ['MedicationDispense', 'MedicationAdministration'];
// What was handed out or given this recently may still act, and nobody else may have told of it.
const RECENT_YEARS = 0.5;
const STOP_YEARS = 1;
// British systems call a prescription completed once it is issued. A course that has just ended may also explain today's signs.
const COURSE_YEARS = 1 / 12;
const GROUPS = {
  forbidden: '', current: '', omitted: 'omitted', single: 'single',
  stopped: 'stopped', lapsed: 'stopped', completed: 'stopped', admission: 'admission', ward: 'ward', given: 'given', planned: 'planned',
};
const SALT = new RegExp(`(?<=\\S) (${SALTS.join('|')})$`);
const PLACES = Object.entries(APPLICATION_SITES).map(([site, pattern]) => [site, new RegExp(pattern, 'i')]);
const STAY_ENDED_NOTE = /^Ordered for a stay that ended on /;

/** A custodian writes the day in its own notes as ISO 8601. A sender's notes stay as they are. */
const withDayWords = (note) => (note.match(REPORT_DAY_NOTE) || STAY_ENDED_NOTE.test(note) ? note.replace(/\d{4}-\d\d-\d\d/, (day) => dayWords(day)) : note);

/** "propranolol hydrochloride 40 MG Oral Tablet" is related to propranolol. A product of two substances is neither, and B12 is not B6. */
function substance(name) {
  const place = PLACES.find(([, pattern]) => pattern.test(name))?.[0] ?? '';
  const parts = name.toLowerCase().replace(/^\d+ hr /, '').split(' / ')
    .map((part) => part.replace(/(\s\d|[[(,]|(?<=[a-z]{4})\d).*$/, '').trim().replace(SALT, ''));
  return parts[0] ? `${parts.sort().join('+')}@${place}` : '';
}

/** The first word of each of a medicine's names, and all their words. */
function spelling(names) {
  const all = names.map((name) => wordsIn(name).filter((word) => /^\p{L}{4}/u.test(word)));
  return { heads: all.map(([head]) => head).filter((head) => head && !PRODUCT_FAMILIES.includes(head)), all: all.flat() };
}

/** A stop of apixaban also concerns "Eliquis (apixaban)", "Apixaban tablets", and a product of two substances. */
const mayConcern = ({ spelled: a }, { spelled: b }) => a.heads.some((head) => b.all.includes(head)) || b.heads.some((head) => a.all.includes(head));

const isReported = ({ reportedBoolean, reportedReference }) => reportedBoolean === true || Boolean(reportedReference);
// Systems write a medicine that the patient reports taking as a reported plan or proposal.
const isProposed = (resource) => PROPOSED.includes(resource.intent) && !isReported(resource);
const formerBanWords = ({ doNotPerform }) => doNotPerform === true && words('chart.wasForbidden');

function stateOf({ resource, type, when }, now) {
  // A dose that is tapered has several periods. The medicine ends with the last one.
  const periods = periodsOf(resource);
  if (STOPPED.includes(resource.status)) return 'stopped';
  if (resource.status === 'completed') {
    if (resource.statusReason) return 'stopped';
    // A note may be the reason for a stop, written on the day of the last change.
    const ends = [...periods, resource.dispenseRequest?.validityPeriod].map((period) => period?.end);
    const last = dated([when, ...ends, resource.note && resource.meta?.lastUpdated].map(string).sort().at(-1), now);
    if (SINGLE_EVENTS.includes(type)) return yearsOld(last, now) > RECENT_YEARS ? 'ended' : 'given';
    return last.isFuture || yearsOld(last, now) < COURSE_YEARS ? 'completed' : 'ended';
  }
  if (resource.doNotPerform === true) return 'forbidden';
  if (PLANNED.includes(resource.status) || isProposed(resource)) return 'planned';
  if (isSingleDose(resource)) return 'single';
  return periods.length > 0 && periods.every((period) => phaseOf(period, now) < 0) ? 'lapsed' : 'current';
}

/** Whether an entry speaks against taking its medicine. Some systems call every ended order completed, and give the reason in a note. */
const isHalt = ({ state, said, resource }) => state === 'forbidden' || STOPPED.includes(resource.status) || state === 'stopped'
  || (resource.status === 'on-hold' && state !== 'ward')
  || (['completed', 'ended'].includes(state) && said.length > 0 && !SINGLE_EVENTS.includes(resource.resourceType));

/** Whether a ward has stopped its order without a reason, as wards do at each discharge. */
const isRoutineWardStop = ({ isInpatient, resource, said }) => isInpatient && STOPPED.includes(resource.status) && said.every((note) => note.match(REPORT_DAY_NOTE));

/** The latest day on which a medicine can have been stopped. The day of its order says nothing about that. */
export const stoppedBy = ({ resource, end, now }) => dated([!end.isFuture && end.when, resource.meta?.lastUpdated].map(string).find(Boolean) ?? '', now);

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
    : state === 'single' && isActive ? [words('chart.once')]
    : state === 'lapsed' ? [words('chart.endedByDates', { status })]
    : [proposed, !(proposed && isActive) && (resource.status === 'on-hold' ? words('chart.onHold') : status), formerBanWords(resource)];
  const period = Elements.read(resource.effectivePeriod, [], periodWords);
  const reason = unique([...list(resource.reasonCode).map(named),
    ...list(resource.reasonReference).map((each) => string(each?.display) || named(find(entry, each)?.code))]).join(', ');
  return {
    state: unique([...said, period]).join(', '), isPlain: state === 'current' && isActive && !period,
    reason: reason && words(resource.doNotPerform === true ? 'chart.because' : 'chart.for', { reason }),
  };
}

/** Each entry with its name, dose and state. `missingFrom` has the newer lists that lack it. `listing` also has the narratives. */
export function readMedicines(entries, listing, stays, find) {
  const lists = newestLists(listing);
  const atDischarge = dischargeLists(listing, stays, find);
  const all = entries.map((entry) => {
    const { now } = entry;
    const { concept, name, ingredients, form } = medicineName(entry, find);
    const state = stateOf(entry, now);
    const undated = withoutPastStart(entry.resource, now);
    return withContext({
      ...entry, state, name, title: name || words('chart.unnamedMedicine'), keys: [...specificCodes(concept), ...[name, ...ingredients].filter((each) => !each.startsWith('?')).map(substance)],
      products: [...specificCodes(concept), name.toLowerCase()],
      facts: medicineFacts({ ...entry, resource: undated }, find, now),
      form: name.toLowerCase().includes(form.toLowerCase()) ? '' : form,
      spelled: spelling([name, ...ingredients, ...codings(concept).map(({ display }) => string(display))]),
      contents: ingredients.length > 0 && name !== ingredients.join(' / ') ? words('chart.contains', { ingredients: ingredients.join(' / ') })
        : name || entry.unnamed ? codedAs(concept) : narrativeOf(entry.resource),
      dosage: dosageOf(undated, now).text, regimen: regimenOf(undated, now), said: withoutVisitNote(clinicalNotesOf(entry.resource)), isDenial: state === 'current' && isDenial(concept),
    }, lists, stays, find);
  });
  const sameProduct = relating(all.filter((entry) => entry.firstList && !isWithdrawn(entry)), ({ products }) => products);
  return all.map((entry) => ({ ...entry, missingFrom: listsWithout(entry, sameProduct(entry), atDischarge, lists) }));
}

function isOver(entry, now) {
  if (entry.state === 'stopped') return yearsOld(stoppedBy(entry), now) > STOP_YEARS;
  if (entry.state === 'ward') return yearsOld(entry.stay?.end.when ? entry.stay.end : entry, now) > RECENT_YEARS;
  return entry.state === 'ended';
}

function headingOf({ state, omission, stay, hospital }) {
  if (state === 'omitted') return words('chart.notOnList', { list: listName(omission) });
  return state === 'ward' && stay ? words('chart.duringStay', { hospital, dates: stayDates(stay) }) : '';
}

export function medicines(entries, find, now) {
  const section = new Section('medicines');
  const all = section.valid(entries);
  section.lines.push(...denialLines(all.filter((each) => each.isDenial)));
  const sameSubstance = relating(all, ({ keys }) => keys);
  const stops = all.filter(isHalt).sort(inOrderOfAge);
  const related = (entry) => (['current', 'single'].includes(entry.state) ? [...sameSubstance(entry), ...stops.filter((stop) => mayConcern(stop, entry))] : []);
  const taken = relating(all.filter((entry) => entry.state === 'current' && !entry.isInpatient && !isHalt(entry)), ({ products }) => products);
  const isReplaced = (entry) => entry.state === 'replaced' || (['admission', 'omitted'].includes(entry.state)
    && sameSubstance(entry).some((other) => other.lastList && other.sender === entry.sender && other.title === entry.title));
  const standing = section.without('chart.left.replaced', all.filter((each) => !each.isDenial), isReplaced, ({ title, dosage }) => unique([title, dosage]).join(', '));
  const foldedName = (entry) => unique([entry.title, formerBanWords(entry.resource), visitWords(entry), ...entry.said]).join(', ');
  const recent = section.without('chart.left.ward', standing, (entry) => entry.state === 'ward' && isOver(entry, now), foldedName);
  const shown = section.without('chart.left.ended', recent, (entry) => isOver(entry, now), foldedName);
  for (const same of alike(shown, lineKey)) section.lines.push(medicineLine(same, unique(same.flatMap(related)), taken, find, now));
  return section.done((a, b) => a.title.localeCompare(b.title, undefined, { sensitivity: 'base' }) || newestFirst(a, b));
}

/** Hospitals share a line only if they agree that the medicine is current. */
function lineKey(entry) {
  const { name, record, form, contents, regimen, state, facts, said, hospital, resource, isInpatient } = entry;
  return [name.toLowerCase() || record, form, contents, regimen, state, facts.state, said, state === 'current' || hospital, isReported(resource), isInpatient, headingOf(entry),
    state === 'single' && dueDateOf(entry), entry.visitCancellation];
}

/** Whether a stop, a hold or a ban speaks against a current entry. A hospital's own earlier stop is only history. */
function haltApplies(halt, entry) {
  if (halt.state === 'current') return entry.resource.status !== 'on-hold';
  if (halt.state === 'forbidden' || halt.hospital !== entry.hospital) return true;
  const stated = dated(string(halt.resource.dateAsserted) || halt.when, halt.now);
  const isAfterList = entry.firstList && !halt.firstList && !isBefore(stated, entry);
  const mayBeLater = halt.said.length > 0 && !isBefore(stoppedBy(halt), entry);
  return ['stopped', 'ward'].includes(halt.state) && (isBefore(entry, stated) || isAfterList || mayBeLater);
}

/** What another entry says against a current one; else empty. `restart` is a later, current entry of the other's own hospital. */
function conflictWords(entry, other, restart) {
  const { state, facts, hospital } = other;
  if (isHalt(other) && haltApplies(other, restart ?? entry)) {
    if (isRoutineWardStop(other)) return aboutOther(entry, other, words('chart.wardStop', { hospital }));
    const reason = [...other.said, state === 'forbidden' && facts.reason].filter(Boolean).join('; ');
    return aboutOther(entry, other, words(reason ? 'chart.conflictBecause' : 'chart.conflict', { state: facts.state, hospital, reason }));
  }
  if (entry.state === 'single') return '';
  const hasEndedSince = ['completed', 'ended', 'lapsed'].includes(state) && isBefore(entry, other.end) && !(restart && isBefore(other.end, restart));
  if (hasEndedSince && !other.isInpatient && !SINGLE_EVENTS.includes(other.type) && hospital !== entry.hospital) {
    return aboutOther(entry, other, words('chart.endedAt', { day: dayWords(other.end.when), hospital }));
  }
  // The line of the older entry says what the newer list has instead.
  if (state !== 'current' || other.missingFrom.some((each) => isOnList(entry, each)) || entry.missingFrom.some((each) => isOnList(other, each))) return '';
  if (other.title.toLowerCase() !== entry.title.toLowerCase()) return words('chart.alsoCurrent', { name: other.title, hospital });
  return other.regimen === entry.regimen ? '' : words('chart.compareDoses', { hospital });
}

/** An exclusion may hide the medicine from that list. The words are the same without one, or they would reveal it. */
function omissionWords(newerList, related) {
  const instead = unique(related.filter((other) => isOnList(other, newerList)).map(({ title }) => title)).join('; ');
  return words(instead ? 'chart.listHasInstead' : 'chart.notOnSharedList', { list: listName(newerList), instead });
}

/** `taken` returns the current entries, outside wards, that have an entry's product. */
function medicineLine(same, related, taken, find, now) {
  const [entry] = same;
  const { resource, facts, state, title, start, missingFrom } = entry;
  // The heading says what the custodian's note says.
  const said = entry.said.filter((note) => state !== 'omitted' || !note.startsWith('Not on the ')).map(withDayWords);
  const years = Math.floor(yearsOld(resource.dateAsserted && !entry.lastList ? dated(string(resource.dateAsserted), now) : entry, now));
  // A hospital may have started this line's medicine, or the stopped product, again.
  const restartOf = (other) => [...same, ...taken(other).filter((each) => !isBefore(each, other.end))]
    .find((each) => each.hospital === other.hospital && isBefore(other, each));
  const saidBy = (other) => conflictWords(entry, other, restartOf(other));
  const doubts = unique([...missingFrom.map((each) => omissionWords(each, related)), ...related.filter((other) => !isRoutineWardStop(other)).map(saidBy)]);
  // Most long-term prescriptions are old, so their age gets no colour.
  const age = state === 'current' && years > 0 && words(entry.lastList ? 'chart.lastListed' : 'chart.stillTaken', { count: years });
  const isStop = GROUPS[state] === 'stopped';
  const isDatedByStop = entry.end.at <= entry.at;
  const isContradicted = contradictsNarrative(entry);
  const prescriber = byWhom(find, entry, resource.requester, resource.informationSource, list(resource.performer).map((each) => each?.actor));
  const startDay = dayWords(start.when);
  // After "stopped" or "on hold", a mere "from" reads as the day of that.
  const startWords = words(facts.isPlain ? 'dose.from' : 'chart.startDate', { start: startDay });
  const since = start.when && state !== 'single' && ![entry.dosage, facts.state, dayWords(entry.when)].some((each) => each.includes(startDay)) && startWords;
  const ownWordings = dosagesIn(resource).map((each) => string(each?.text));
  const otherWordings = same.flatMap((other) => dosagesIn(other.resource).map((each) => string(each?.text))
    .filter((text) => !ownWordings.includes(text) && !entry.dosage.toLowerCase().includes(text.toLowerCase())).map((text) => `${other.hospital}: ${text}`));
  const isSaidByHeading = !resource.effectivePeriod && !resource.doNotPerform && (state === 'single' ? resource.status === 'active' : state === 'completed' && yearsOld(entry.end, now) > 0);
  const status = !facts.isPlain && !isSaidByHeading && !['omitted', 'admission'].includes(state) && facts.state;
  return line(same, {
    title,
    value: entry.dosage || (state === 'forbidden' ? '' : words('chart.noDose')),
    rank: Object.keys(GROUPS).indexOf(state) + (missingFrom.length ? 0.5 : 0),
    group: state === 'ward' && isOfCancelledVisit(entry) ? 'cancelledVisit' : GROUPS[state],
    heading: headingOf(entry),
    isWarning: state === 'forbidden',
    isUnlisted: missingFrom.length > 0,
    mark: state === 'forbidden' ? 'danger' : doubts.length || !entry.name || isContradicted ? 'check' : '',
    // Without this word, the day of the order reads as the day of the stop.
    date: state === 'single' ? dayWords(dueDateOf(entry)) : isStop && !isDatedByStop && resource.authoredOn && words('chart.ordered', { day: dayWords(resource.authoredOn) }),
    notes: [visitWords(entry), entry.form, entry.contents, status, ['current', 'single'].includes(state) && entry.isInpatient && words('chart.wardOrder'), isReported(resource) && words('chart.reported'),
      ...same.map((each) => each.facts.reason), ...said, ...doubts, ...related.filter(isRoutineWardStop).map(saidBy), ...otherWordings, ...state === 'current' ? orderNotes(same) : [], age, since, prescriber],
    stressed: [visitWords(entry), !['given', 'ward', 'single'].includes(state) && !(entry.lastList && resource.status === 'unknown') && facts.state,
      ...(isStop && state !== 'lapsed') || isContradicted ? said : [], ...doubts],
    folded: [prescriber, yearsOld(start, now) > RECENT_YEARS && since],
  });
}
