// What a physician reads first: short lines from the opened records of several hospitals. Nothing is fetched here.
//
// 1. Entries share a line only if they read the same. Results are one test by specimen and LOINC code, or name and local code.
// 2. Only what its source calls ended, refuted, normal or wrong is folded, and a result that a newer one of its test replaces.
//    A recent stop stays in sight with its reason. So do a critical result, and a conflict between hospitals.
// 3. Age counts from today. An entry without a date, or with a future one, is neither older nor newer, and is marked.
// 4. "No known allergy" appears only without a gap, with its hospital and day.
// 5. Adding a record never hides another one, unless it replaces that one. The order of arrival does not matter.
// 6. A chart that needs scrolling is better than one that hides something.
//
// tests/node/web/chart_laws searches for charts that break these rules.
import { LIST_SECTIONS, SECTIONS } from '../../js/summary_definition.js';
import { words } from '../../words/words.js';
import { alerts } from './alerts.js';
import { allergies } from './allergies.js';
import { withVisitCancellations } from './cancellations.js';
import { entriesOf } from './contents.js';
import { describedImageFiles, excerptOf, isConvertedMessage, isDerived, originalOf } from './derived.js';
import { dayWords, finder, grouped, isWithdrawn, list, Section, string, unique } from './entries.js';
import { describeStay } from './last_stay.js';
import { missingListWords } from './medicine_lists.js';
import { medicines, readMedicines } from './medicines.js';
import { narrativesOf } from './narratives.js';
import { notes } from './notes.js';
import { passages } from './passages.js';
import { problems } from './problems.js';
import { devices, immunisations, procedures } from './procedures.js';
import { results } from './results.js';
import { currentStays, isDispositionOf, staysOf } from './stays.js';

const OTHERS = [
  ['chart.left.visits', /^(Encounter|EpisodeOfCare|Appointment)/], ['chart.left.bills', /^(Claim|ExplanationOfBenefit|Coverage|Invoice|Account|ChargeItem)/],
  ['chart.left.plans', /^(CarePlan|CareTeam|Goal|ServiceRequest)/], ['chart.left.people', /^(Patient|Practitioner|Organization|Location|RelatedPerson|Medication$)/],
  ['chart.left.files', /^$/], ['chart.left.others', /./],
];
const DOCUMENTS = /^(Binary|Bundle|Composition|DocumentReference|List|Media|)$/;
// A converted report only lists its results, and is also withdrawn when a fuller one replaces it. A wrong result is counted itself.
const isFormerReport = (entry) => entry.type === 'DiagnosticReport' && isWithdrawn(entry) && isDerived(entry.resource);
const isSource = (entry) => isConvertedMessage(entry) || Boolean(excerptOf(entry)) || isFormerReport(entry);

/**
 * Summarise records, each `{record, hospital, resource}`; a file of plain text has `text` instead of a resource.
 * Returns `warning`, the `stays` that go on, `documents` whose text is not summarised, and `sections`, each `{id, lines, narratives, leftOut, isUnknown}`. `now` is a date as in FHIR.
 */
export function summarise(records, now) {
  const others = new Section('others');
  const stated = entriesOf(records, now);
  const find = finder(stated);
  const all = withVisitCancellations(stated, find);
  const of = (...types) => all.filter(({ type }) => types.includes(type));
  const reports = of('DiagnosticReport');
  const inSection = (id) => of(...SECTIONS[id].types);
  const valid = all.filter((entry) => !isWithdrawn(entry));
  const stays = staysOf(inSection('stays'));
  const listing = valid.filter((entry) => SECTIONS.medicines.types.includes(entry.type) || excerptOf(entry) === 'medicines');
  const allMedicines = readMedicines(inSection('medicines'), listing, stays, find);
  const observations = of('Observation').filter((entry) => !stays.some((stay) => isDispositionOf(entry, stay, find)));
  const documents = valid.filter(({ type }) => type === 'DocumentReference');
  const sections = [
    alerts(inSection('alerts')), allergies(inSection('allergies')), medicines(allMedicines, find, now),
    problems(inSection('problems'), stays, inSection('stays'), find, now), results(observations, reports.filter((entry) => !isWithdrawn(entry)), find, documents, stays),
    devices(inSection('devices'), inSection('procedures'), find), procedures(inSection('procedures')), immunisations(inSection('immunisations')),
  ];
  // The excerpt of an open document, or one that a section shows, would only be repeated by a note.
  const shown = new Set(records.map(({ record }) => record));
  const quoted = new Set();
  const allPassages = new Map(sections.map(({ id }) => [id, passages(id, valid, find)]));
  for (const section of sections) {
    const ofOriginals = allPassages.get(section.id);
    const { inSight, folded } = narrativesOf(section.id, valid, [...allPassages.values()].flatMap((each) => each.inSight));
    section.lines.push(...ofOriginals.inSight, ...inSight);
    section.narratives = [...ofOriginals.folded, ...folded];
    for (const record of [...inSight, ...folded].flatMap((each) => each.records)) quoted.add(record);
  }
  const isNote = (entry) => !excerptOf(entry) || (excerptOf(entry) === 'also-sent' && !quoted.has(entry.record))
    || !(LIST_SECTIONS.includes(excerptOf(entry)) || shown.has(originalOf(entry)) || quoted.has(entry.record));
  const letters = notes([...inSection('notes').filter(isNote), ...of('').filter((entry) => (entry.text || entry.details) && !isConvertedMessage(entry)),
    ...reports.filter((entry) => (isWithdrawn(entry) && !isFormerReport(entry)) || list(entry.resource.presentedForm).length)], find);
  sections.push(letters);
  const isImageFile = describedImageFiles(all);
  const handled = new Set(sections.flatMap(({ lines, leftOut }) => [...lines, ...leftOut]).flatMap((each) => each.records));
  for (const entry of all.filter(({ record }) => !handled.has(record))) {
    const [why] = isSource(entry) || isImageFile(entry) ? ['chart.left.sources'] : OTHERS.find(([, pattern]) => pattern.test(entry.type));
    others.leave(why, entry, why === 'chart.left.others' ? entry.type : '');
  }
  // Records of two people in one file are the worst that a summary can hide.
  const births = unique(of('Patient').map(({ resource }) => string(resource.birthDate)));
  return {
    warning: births.length > 1 ? words('chart.twoBirths', { days: births.map(dayWords).join(', ') }) : '',
    stays: currentStays(stays),
    missingList: missingListWords(listing, stays),
    lastStay(isWanted) {
      const stay = stays.find((each) => isWanted(each) && !Number.isNaN(each.at));
      return stay && describeStay(stay, { entries: all, medicines: allMedicines.filter((entry) => !isWithdrawn(entry)), notes: letters.lines, find });
    },
    documents: [...grouped(all.filter((entry) => DOCUMENTS.test(entry.type) && !isWithdrawn(entry) && !isSource(entry) && !isImageFile(entry)), ({ record }) => record).values()].map(([first]) => first),
    sections: [...sections, others.done()].map((each) => ({ ...each, isUnknown: LIST_SECTIONS.includes(each.id) && !each.lines.length }))
      .filter(({ lines, narratives, leftOut, isUnknown }) => lines.length || narratives?.length || leftOut.length || isUnknown),
  };
}

/** Whether a record has a current allergy, alert or implant, whose loss could harm the patient. */
export const isSafetyCritical = (record, now) => summarise([{ ...record, unconverted: undefined }], now).sections.some(({ id, lines }) =>
  lines.some((each) => each.isWarning || (['allergies', 'alerts', 'devices'].includes(id) && !each.isQuiet && !each.isDenial)))
  || (['allergy', 'device'].includes(record.category) && !/^(Allergy|Device)/.test(record.resource?.resourceType));
