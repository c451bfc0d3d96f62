// What a physician reads first: short lines from the opened records of several hospitals. Nothing is fetched here.
//
// 1. Entries share a line only if they read the same. Results are one test only by name, code and specimen.
// 2. Only what its source calls ended, refuted, normal or wrong is folded, and a result that a newer one of its test replaces.
//    A recent stop stays in sight with its reason. So do a critical result, and a conflict between hospitals.
// 3. Age counts from today. An entry without a date, or with a future one, is neither older nor newer, and is marked.
// 4. "No known allergy" appears only without a gap, with its hospital and day.
// 5. Adding a record never hides another one, unless it replaces that one. The order of arrival does not matter.
// 6. A chart that needs scrolling is better than one that hides something.
//
// tests/node/web/chart_laws searches for charts that break these rules.
import { words } from '../../words/words.js';
import { alerts } from './alerts.js';
import { allergies } from './allergies.js';
import { entriesOf } from './contents.js';
import { dayWords, finder, grouped, isWithdrawn, list, Section, string, unique } from './entries.js';
import { currentStays } from './events.js';
import { medicines, MEDICINES } from './medicines.js';
import { notes } from './notes.js';
import { passages } from './passages.js';
import { problems } from './problems.js';
import { devices, immunisations, procedures } from './procedures.js';
import { results } from './results.js';

const OTHERS = [
  ['chart.left.visits', /^(Encounter|EpisodeOfCare|Appointment)/], ['chart.left.bills', /^(Claim|ExplanationOfBenefit|Coverage|Invoice|Account|ChargeItem)/],
  ['chart.left.plans', /^(CarePlan|CareTeam|Goal|ServiceRequest)/], ['chart.left.people', /^(Patient|Practitioner|Organization|Location|RelatedPerson|Medication$)/],
  ['chart.left.files', /^$/], ['chart.left.others', /./],
];
const DOCUMENTS = /^(Binary|Bundle|Composition|DocumentReference|List|Media|)$/;
// The International Patient Summary requires these. "Nothing is recorded" must not read as "there is none".
const REQUIRED = ['allergies', 'medicines', 'problems'];

/**
 * Summarise records, each `{record, hospital, resource}`; a file of plain text has `text` instead of a resource.
 * Returns `warning`, the `stays` that go on, `documents` whose text is not summarised, and `sections`, each `{id, lines, leftOut, isUnknown}`. `now` is a date as in FHIR.
 */
export function summarise(records, now) {
  const others = new Section('others');
  const all = entriesOf(records, now);
  const of = (...types) => all.filter(({ type }) => types.includes(type));
  const find = finder(all);
  const reports = of('DiagnosticReport');
  const sections = [
    alerts(all), allergies(of('AllergyIntolerance')),
    medicines(of(...MEDICINES), find, now),
    problems(of('Condition'), now), results(of('Observation'), reports.filter((entry) => !isWithdrawn(entry)), find),
    devices(of('Device', 'DeviceUseStatement'), of('Procedure'), find), procedures(of('Procedure')), immunisations(of('Immunization')),
    notes([...of('DocumentReference', 'Composition', 'ClinicalImpression'), ...of('').filter(({ text }) => text),
      ...reports.filter((entry) => isWithdrawn(entry) || list(entry.resource.presentedForm).length)], find),
  ];
  for (const { id, lines } of sections) lines.push(...passages(id, of('Composition', '').filter((entry) => !isWithdrawn(entry))));
  const handled = new Set(sections.flatMap(({ lines, leftOut }) => [...lines, ...leftOut]).flatMap((each) => each.records));
  for (const entry of all.filter(({ record }) => !handled.has(record))) {
    const [why] = OTHERS.find(([, pattern]) => pattern.test(entry.type));
    others.leave(why, entry, why === 'chart.left.others' ? entry.type : '');
  }
  // Records of two people in one file are the worst that a summary can hide.
  const births = unique(of('Patient').map(({ resource }) => string(resource.birthDate)));
  return {
    warning: births.length > 1 ? words('chart.twoBirths', { days: births.map(dayWords).join(', ') }) : '',
    stays: currentStays(of('Encounter')),
    documents: [...grouped(all.filter((entry) => DOCUMENTS.test(entry.type) && !isWithdrawn(entry)), ({ record }) => record).values()].map(([first]) => first),
    sections: [...sections, others.done()].map((each) => ({ ...each, isUnknown: REQUIRED.includes(each.id) && !each.lines.length }))
      .filter(({ lines, leftOut, isUnknown }) => lines.length || leftOut.length || isUnknown),
  };
}

/** Whether a record has a current allergy, alert or implant, whose loss could harm the patient. */
export const isSafetyCritical = (record, now) => summarise([{ ...record, unconverted: undefined }], now).sections.some(({ id, lines }) =>
  lines.some((each) => each.isWarning || (['allergies', 'alerts', 'devices'].includes(id) && !each.isQuiet && !each.isDenial)))
  || (['allergy', 'device'].includes(record.category) && !/^(Allergy|Device)/.test(record.resource?.resourceType));
