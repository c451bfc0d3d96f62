// Current problems, each under the name that its hospital wrote. Disorders come before findings and circumstances.
import { ONGOING_STAY_STATUSES, PREGNANCY_CODE_PATTERN } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { namesAllergy } from './allergies.js';
import { isOfCancelledVisit, visitWords, withoutVisitNote } from './cancellations.js';
import { dated, isBefore, newestFirst, yearsOld } from './dates.js';
import { denialLines, isDenial } from './denials.js';
import { contradictsNarrative, rankOf } from './derived.js';
import {
  aboutOther, alike, codedAs, codes, codings, day, dayAndHospital, dayWords, endAmong, hasCode, isRefuted, isWithdrawn, line, list, named, notesOf, qualifiersOf,
  rawName, refutationWords, relating, Section, specificCodes, string, TAG, unique,
} from './entries.js';
import { namesStay, stayClass, stayDates } from './stays.js';

// These two come first, because they change what is done in the next minute.
export const forbidsResuscitation = (concept) => codes(concept).some((code) => /^(304253006|Z66)/.test(code))
  || /\b(DNA?R|DNACPR|do not (attempt )?resuscitat|keine reanimation)/i.test(named(concept));
export const PREGNANCY = new RegExp(PREGNANCY_CODE_PATTERN);
export const PREGNANCY_YEARS = 0.85;

/** Whether ICD-10's chapter or SNOMED CT's tag says that a concept is no disorder. */
function isFinding(concept) {
  const icd = string(codings(concept).find(({ system }) => /icd-10|113883\.6\.(3|90)$/i.test(string(system)))?.code);
  const tag = [rawName(concept), ...codings(concept).map(({ display }) => string(display))].map((each) => each.match(TAG)?.[1]).find(Boolean);
  return icd ? /^[RV-Z]/.test(icd) : Boolean(tag) && tag !== 'disorder';
}

const started = ({ resource }) => day(resource.onsetDateTime ?? resource.onsetPeriod?.start);
const abated = ({ resource }) => day(resource.abatementDateTime ?? resource.abatementPeriod?.end);

/** How a condition has ended; undefined if it goes on. Without a clinical status, a past abatement ends it, but free text may say "ongoing". */
export function endOf({ resource, now }) {
  if (codes(resource.clinicalStatus).length) return endAmong(resource, 'remission', 'resolved', 'inactive');
  if (dated(abated({ resource }), now).isFuture) return undefined;
  return Object.keys(resource).some((key) => key.startsWith('abatement') && key !== 'abatementString' && resource[key]) ? 'resolved' : undefined;
}

const isOver = (entry) => ['resolved', 'inactive'].includes(endOf(entry));

/** How sure a diagnosis is. Every admitting diagnosis is provisional, even a fall, so that is no mere suspicion. */
export function certaintyOf({ resource }) {
  if (hasCode(resource.verificationStatus, 'unconfirmed', 'differential')) return words('chart.suspected');
  return hasCode(resource.verificationStatus, 'provisional') ? words('chart.provisional') : '';
}

const remarksOf = (entry) => unique([
  codedAs(entry.resource.code),
  endOf(entry) && words(`chart.${endOf(entry)}`), certaintyOf(entry), named(entry.resource.severity),
  ...list(entry.resource.stage).map((stage) => named(stage?.summary)),
  ...qualifiersOf(entry.resource.code), ...[entry.resource.bodySite].flat().map(named), visitWords(entry), ...withoutVisitNote(notesOf(entry.resource)),
  string(entry.resource.abatementString) && words('chart.endInWords', { text: string(entry.resource.abatementString) }),
]);

export function problems(entries, stays, encounters, find, now) {
  const known = encounters.filter((entry) => !isWithdrawn(entry));
  const visits = known.filter(({ resource }) => !stayClass(resource) && !['planned', 'cancelled', ...ONGOING_STAY_STATUSES].includes(resource.status));
  const section = new Section('problems');
  const all = section.valid(entries).map((entry) => ({
    ...entry, title: named(entry.resource.code) || words('chart.unnamedProblem'), stay: stays.find((stay) => namesStay(entry, stay, find)),
    // A document names its earlier visits only in words.
    isOfVisit: Object.keys(entry.resource.encounter ?? {}).join() === 'display' || visits.some((visit) => namesStay(entry, visit, find)),
    lacksVisit: Boolean(entry.resource.encounter || entry.visitCancellation) && !known.some((visit) => namesStay(entry, visit, find)),
  }));
  const related = relating(all, ({ resource }) => [...specificCodes(resource.code), named(resource.code).toLowerCase()]);
  const titleOf = ({ title }) => title;
  // An anaphylaxis ends, and its allergy stays.
  const isPast = (entry) => isOver(entry) && !namesAllergy(entry.resource.code);
  const current = section.without('chart.left.over', section.without('chart.left.refuted', all, isRefuted, titleOf), isPast, titleOf);
  const saysNone = ({ resource }) => isDenial(resource.code);
  section.lines.push(...denialLines(current.filter(saysNone)));
  const wordsOf = (entry) => [named(entry.resource.code).toLowerCase() || entry.record, remarksOf(entry)];
  for (const same of alike(current.filter((each) => !saysNone(each)), wordsOf)) section.lines.push(problemLine(same, unique(same.flatMap(related)), now));
  return section.done((a, b) => newestFirst(a, b) || a.position - b.position);
}

/** What another entry says against a current problem; else empty. An end before the problem came back is only history. */
function conflictWords(entry, other) {
  const end = abated(other) || other.when;
  if (isRefuted(other)) return aboutOther(entry, other, refutationWords(other));
  if (isOver(entry) || !isOver(other) || (other.hospital === entry.hospital && isBefore(dated(end, entry.now), entry))) return '';
  // An entry may have no other date than its onset.
  const isDated = abated(other) || day(end) !== started(other);
  return aboutOther(entry, other, words(isDated ? 'chart.markedAt' : 'chart.markedUndated', { status: words(`chart.${endOf(other)}`), ...dayAndHospital(other, end) }));
}

/**
 * The group of a visit's diagnosis, if nobody says whether it goes on: it may be a sepsis, or a diabetes. Empty for a current one.
 * A visit that is hidden from the reader counts like one that was never sent, or the summary would reveal it.
 */
function groupOf(entry) {
  const { stay, isOfVisit, lacksVisit, resource } = entry;
  const hasCategory = (code) => list(resource.category).some((each) => hasCode(each, code));
  if (!hasCategory('encounter-diagnosis')) return '';
  if (isOfCancelledVisit(entry) && !hasCategory('problem-list-item')) return 'cancelledVisit';
  if (codes(resource.clinicalStatus).length) return '';
  if (stay ? stay.isOver : isOfVisit) return 'pastStay';
  return lacksVisit ? 'unknownStay' : '';
}

function problemLine(same, related, now) {
  const [newest] = same;
  const [since, recorded] = [started, ({ resource }) => day(resource.recordedDate)].map((dayOf) => same.map(dayOf).filter(Boolean).sort()[0]);
  const contradiction = same.find((entry) => !endOf(entry) && abated(entry) && abated(entry) <= day(now));
  const isPregnancy = same.some(({ resource }) => codes(resource.code).some((code) => PREGNANCY.test(code)));
  const isOrder = same.some(({ resource }) => forbidsResuscitation(resource.code));
  const isStale = isPregnancy && same.every((entry) => yearsOld(entry, now) > PREGNANCY_YEARS);
  const doubts = unique([
    ...related.map((other) => conflictWords(newest, other)), isStale && words('chart.neverClosed'),
    contradiction && words('chart.activeYetEnded', { day: dayWords(abated(contradiction)) }),
  ]);
  const undated = newest.stay ? words('chart.ofStay', { dates: stayDates(newest.stay) }) : words('chart.undated');
  const isWarning = isOrder || (isPregnancy && !isStale) || namesAllergy(newest.resource.code);
  return line(same, {
    group: isWarning ? '' : ['', 'pastStay', 'unknownStay', 'cancelledVisit'].find((group) => same.some((entry) => groupOf(entry) === group)),
    rank: isOrder ? -1 : isPregnancy && !isStale ? 0 : (same.every(({ resource }) => isFinding(resource.code)) ? 2 : 1) + (endOf(newest) || isStale ? 2 : 0),
    title: newest.title,
    position: rankOf(newest),
    // The day of an entry is not the day on which an illness began.
    value: since || recorded ? words(since ? 'chart.since' : 'chart.recorded', { day: dayWords(since || recorded) }) : undated,
    stressed: [words('chart.suspected'), words('chart.provisional'), words('chart.resolved'), words('chart.inactive'), visitWords(newest), ...qualifiersOf(newest.resource.code), ...doubts],
    isWarning,
    isAllergy: namesAllergy(newest.resource.code),
    mark: isOrder ? 'danger' : doubts.length || contradictsNarrative(newest) ? 'check' : '',
    notes: [...remarksOf(newest), ...doubts],
  });
}
