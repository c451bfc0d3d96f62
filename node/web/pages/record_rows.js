// What a row of a list says about an entry. It takes its words from the summary's sections, so the two agree.
import { readable } from '../js/fhir.js';
import { words } from '../words/words.js';
import { allergyFacts, contradictedAmong } from './summary/allergies.js';
import { shownNotesOf } from './summary/derived.js';
import { dosageOf } from './summary/dosage.js';
import { alsoSentWords, codes, isWithdrawn, list, named, statusWords, string, unique, unknownWords } from './summary/entries.js';
import { medicineFacts, MEDICINES, medicineName } from './summary/medicines.js';
import { endOf } from './summary/problems.js';
import { containedResults } from './summary/results.js';
import { specimenNotes } from './summary/specimens.js';
import { isUnclosedVisit } from './summary/stays.js';
import { judge, measured } from './summary/values.js';
import { verdictsByRecord, verdictWords } from './summary/verdicts.js';

/** @typedef {import('./summary/contents.js').Entry} Entry */
/** @typedef {import('./summary/elements.js').Fhir} Fhir */
/** @typedef {(entry: Entry, reference: Fhir) => Fhir | undefined} Finder */

/** @param {Fhir} source An observation or a component. */
function resultOf(source) {
  const value = measured(source);
  return { ...readable(source), value, ...judge(source, value ?? {}) };
}

/**
 * The status, and the texts below the title.
 * @param {Entry} entry
 * @param {Finder} find
 * @param {string} now
 * @returns {{status: string, texts: string[]}}
 */
function factsOf(entry, find, now) {
  const { resource, type } = entry;
  const { status } = readable(resource);
  if (isWithdrawn(entry)) return { status: statusWords(status), texts: [] };
  if (MEDICINES.includes(type)) {
    const { state, reason } = medicineFacts(entry, find, now);
    return { status: state, texts: [dosageOf(resource, now).text || (resource.doNotPerform === true ? '' : words('chart.noDose')), reason] };
  }
  // Of a letter, "current" only means that no other has replaced it.
  if (isUnclosedVisit(entry) || (type === 'DocumentReference' && status === 'current')) return { status: '', texts: [] };
  if (type === 'Medication') return { status: '', texts: [words('records.product')] };
  if (type !== 'AllergyIntolerance' && type !== 'Condition') {
    const conclusion = string(resource.conclusion) || list(resource.conclusionCode).map(named).join(', ');
    return { status: statusWords(status), texts: [conclusion, named(resource.dataAbsentReason)] };
  }
  const course = status === 'refuted' ? '' : codes(resource.clinicalStatus)[0] ?? endOf(entry);
  const { signs, isHigh } = allergyFacts([resource]);
  return {
    status: unique([status, course].map(statusWords)).join(', ') || words('records.noStatus'),
    texts: [signs, isHigh ? words('chart.highRisk') : '', resource.type === 'intolerance' ? words('chart.intolerance') : '', named(resource.severity)],
  };
}

/**
 * @param {Entry} entry
 * @param {Finder} find
 * @param {string} now
 */
function rowOf(entry, find, now) {
  const { resource, type } = entry;
  // An entry that was entered in error shows no values.
  const valid = isWithdrawn(entry) ? {} : resource;
  const { status, texts } = factsOf(entry, find, now);
  const { title, detail, moment, attachments } = readable(resource);
  const ownName = MEDICINES.includes(type) ? medicineName(entry, find).name || words('chart.unnamedMedicine')
    : type === 'AllergyIntolerance' ? allergyFacts([resource]).title : type === 'Condition' && !named(resource.code) && words('chart.unnamedProblem');
  const notes = unique([entry.outdatedNote, ...texts, ...shownNotesOf(resource), ...list(resource.specimen).flatMap((each) => specimenNotes(find(entry, each))), unknownWords([entry]),
    alsoSentWords([valid])]);
  // A report only names results that stand elsewhere by themselves, unless it says something of its own.
  const isIndex = type === 'DiagnosticReport' && list(resource.result).length + attachments.length > 0 && !notes.length && resource.status === 'final';
  return {
    ...entry, ...resultOf(valid), title: ownName || entry.details?.name || title, detail: ownName ? '' : detail, moment: moment || entry.when, status, notes, isIndex,
    isFinal: resource.status === 'final', isCancelled: resource.status === 'cancelled', parts: list(valid.component).filter(Boolean).map(resultOf),
  };
}

/**
 * A medicine that the summary doubts, or does not count as current, is not called current in a list either.
 * A line of a report says that it is out of its place.
 * @param {ReturnType<typeof rowOf>} row
 * @param {import('./summary/verdicts.js').Verdict[]} verdicts Those of its record.
 */
function withVerdicts(row, verdicts) {
  const part = words('chart.partOfReport');
  if (row.type === 'Observation' && verdictWords(verdicts).includes(part)) return { ...row, notes: [...row.notes, part] };
  // With a remark, the status only says that it is "active" in the records of its hospital.
  if (!MEDICINES.includes(row.type) || !row.status.startsWith(statusWords('active'))) return row;
  const remarks = verdictWords(verdicts.filter(({ name }) => name.toLowerCase().startsWith(row.title.toLowerCase())))
    .filter((remark) => !remark.endsWith(row.status));
  const status = row.status.replace(statusWords('active'), words('chart.activeAt', row));
  return remarks.length ? { ...row, status, notes: unique([...row.notes, ...remarks]) } : row;
}

/**
 * The rows for some entries, and for the results that a laboratory has put into its reports.
 * @param {Entry[]} entries
 * @param {Finder} find
 * @param {string} now
 * @param {import('./chart/contents.js').Section[]} sections The summary of all open records.
 */
export function rowsOf(entries, find, now, sections) {
  const verdicts = verdictsByRecord(sections);
  const contradicted = contradictedAmong(entries);
  return entries.flatMap((entry) => [entry, ...isWithdrawn(entry) ? [] : containedResults(entry)])
    .map((entry) => ({ ...withVerdicts(rowOf(entry, find, now), verdicts.get(entry.record) ?? []), ...contradicted.includes(entry) ? { flag: words('chart.contradicted') } : {} }));
}
