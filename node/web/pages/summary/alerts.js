// Alerts: flags, and what hospitals write in other resources to the same end, such as an order not to resuscitate.
import { words } from '../../words/words.js';
import { namesAllergy } from './allergies.js';
import { alike, hasCode, line, list, named, notesOf, Section, statusWords, string, unique } from './entries.js';
import { forbidsResuscitation } from './problems.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {import('./elements.js').Fhir} Fhir */

// HL7's and LOINC's kinds of advance directives.
const DIRECTIVES = ['acd', 'dnr', 'polst', 'hcd', '75320-2', '42348-3', '84095-9'];
// 'completed' is not here: such an order may only have been signed, and still hold.
const OVER = ['inactive', 'revoked', 'cancelled', 'rejected'];
/** @type {(...concepts: unknown[]) => string} */
const namesOf = (...concepts) => unique(concepts.flatMap(list).map(named)).join(', ');
/** @type {(key: string, name: string) => string} */
const labelled = (key, name) => [words(key), name].filter(Boolean).join(': ');

// The scope 'adr' of a Consent is FHIR's code for an advance directive.
/** @type {Map<string, (resource: Fhir) => string | false>} For each type: the title, or false if the resource is no alert. */
const TITLES = new Map(Object.entries({
  Flag: (/** @type {Fhir} */ { code }) => named(code) || words('chart.note'),
  ServiceRequest: (/** @type {Fhir} */ { code, doNotPerform }) => (doNotPerform === true ? labelled('chart.notToDo', named(code))
    : forbidsResuscitation(code) && named(code)),
  Consent: (/** @type {Fhir} */ { scope, category, provision }) => (hasCode(scope, 'adr') || list(category).some((each) => hasCode(each, ...DIRECTIVES)))
    && labelled('chart.directive', namesOf(category)) + (provision ? ` (${words('chart.seeRecord')})` : ''),
  DetectedIssue: (/** @type {Fhir} */ { code, detail }) => labelled('chart.detectedIssue', unique([named(code), string(detail)]).join(', ')),
  AdverseEvent: (/** @type {Fhir} */ { event, suspectEntity }) =>
    labelled('chart.adverseEvent', unique([named(event), ...list(suspectEntity).map((each) => string(each?.instance?.display))]).join(', ')),
}));

/** @param {Entry[]} entries */
export function alerts(entries) {
  const section = new Section('alerts');
  const all = entries.map((entry) => ({ ...entry, title: TITLES.get(entry.type)?.(entry.resource) || '' })).filter(({ title }) => title);
  /** @typedef {typeof all[0]} Alert */
  const isOver = (/** @type {Alert} */ { resource }) => OVER.includes(resource.status);
  const remarksOf = (/** @type {Alert} */ { resource }) => [resource.status !== 'active' && statusWords(resource.status), ...notesOf(resource)];
  // A `Section` (entries.js) folds what is entered in error or over. `alike` groups the alerts that share a line.
  const active = section.without('chart.left.over', section.valid(all), isOver, (/** @type {Alert} */ { title }) => title);
  for (const same of alike(active, (/** @type {Alert} */ each) => [each.title, named(each.resource.code) || each.record, remarksOf(each)])) {
    const [{ title, type }] = same;
    const mark = ['Flag', 'ServiceRequest'].includes(type) ? 'danger' : 'check';
    section.lines.push(line(same, { title, mark, notes: remarksOf(same[0]), isAllergy: namesAllergy({ ...same[0].resource.code, text: title }) }));
  }
  return section.done();
}
