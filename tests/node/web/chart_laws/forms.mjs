// Writes a fact as one of the guides asks, or as a vendor's public sandbox does.
import { NOW } from '../chart_reader.mjs';
import { GENERAL } from './facts.mjs';

const [HL7, SNOMED, LOINC] = ['http://terminology.hl7.org/CodeSystem/', 'http://snomed.info/sct', 'http://loinc.org'];
const SYSTEMS = { allergy: SNOMED, denial: SNOMED, problem: 'http://hl7.org/fhir/sid/icd-10-cm', medicine: 'http://www.nlm.nih.gov/research/umls/rxnorm', result: LOINC };
const coded = (code, text) => ({ coding: [{ code }], text });

function momentOf(days, form) {
  if (days === null) return undefined;
  const moment = new Date(NOW - days * 86_400_000).toISOString();
  return { drChrono: moment.slice(0, 10), eClinicalWorks: `${moment.slice(0, 10)}T05:00:00-05:00`, nextGen: moment.replace('Z', '+00:00') }[form] ?? moment;
}

function conceptOf({ kind, name, code, form }) {
  if (!code) return { text: name };
  const system = code === 'UNK' ? `${HL7}v3-NullFlavor` : code.startsWith('no-known') ? 'http://hl7.org/fhir/uv/ips/CodeSystem/absent-unknown-uv-ips' : SYSTEMS[kind];
  // UK Core has a code for each kind of entry that could not be coded.
  const degraded = { allergy: '196461000000101', medicine: '196421000000109' }[kind] ?? '196411000000103';
  if (GENERAL.includes(code)) return { coding: [form === 'ukCore' ? { system: SNOMED, code: degraded, display: 'Transfer-degraded record entry' } : { system, code }], text: name };
  if (form === 'ips' && kind === 'allergy') return { coding: [{ system: SNOMED, code: '419199007', display: 'Allergy to substance' }, { system, code, display: name }] };
  if (form === 'drChrono' || form === 'ips') return { coding: [{ system, code, display: name }] };
  // Epic gives many things one more code, which says only of which group they are.
  const group = form === 'epic' ? [{ system: 'urn:oid:2.999.5', code: 'group' }] : [];
  return { coding: [...group, { system, code, display: name }], text: name };
}

function statusOf({ state, form }) {
  const verification = { refuted: 'refuted', error: 'entered-in-error' }[state] ?? (form === 'drChrono' ? 'unconfirmed' : 'confirmed');
  const clinical = state === 'resolved' ? (form === 'eClinicalWorks' ? 'inactive' : 'resolved') : 'active';
  return { verificationStatus: coded(verification), clinicalStatus: state === 'error' || (form === 'nextGen' && clinical === 'active') ? undefined : coded(clinical) };
}

function allergyOf(fact, when) {
  const { state, form, number } = fact;
  const sign = form === 'ukCore' ? { manifestation: [coded('UNK', 'Reaction')], description: `Sign ${number}` } : { manifestation: [{ text: `Sign ${number}` }] };
  const risk = state !== 'severe' ? {} : form === 'drChrono' ? { criticality: 'unable-to-assess', reaction: [{ ...sign, severity: 'severe' }] } : { criticality: 'high' };
  return { resourceType: 'AllergyIntolerance', ...statusOf(fact), code: conceptOf(fact), recordedDate: when, reaction: fact.kind === 'denial' ? undefined : [sign], ...risk };
}

function medicineOf(fact, when) {
  const { state, form, number, name } = fact;
  const medication = form === 'epic' ? { medicationReference: { reference: 'Medication/elsewhere', display: name } }
    // ISiK names a preparation by a bare PZN and its ingredient.
    : form === 'xml' ? { contained: [{ Medication: { id: 'm', code: coded(`0${number}`), ingredient: [{ itemCodeableConcept: { text: name } }] } }], medicationReference: { reference: '#m' } }
    : ['ukCore', 'eClinicalWorks'].includes(form) ? { contained: [{ resourceType: 'Medication', id: 'm', code: conceptOf(fact) }], medicationReference: { reference: '#m' } }
    : { medicationCodeableConcept: conceptOf(fact) };
  const dosage = [form === 'ips' ? { doseAndRate: [{ doseQuantity: { value: number, unit: 'mg' } }] } : { text: `${number} mg a day` }];
  const status = { paused: 'on-hold', stopped: 'stopped', completed: 'completed', error: 'entered-in-error' }[state] ?? 'active';
  const reason = state === 'stopped' ? { text: `Reason ${number}` } : undefined;
  if (['ips', 'ukCore'].includes(form) && state !== 'forbidden') {
    return { resourceType: 'MedicationStatement', status: state === 'planned' ? 'intended' : status, statusReason: reason && [reason], ...medication, effectiveDateTime: when, dosage };
  }
  return {
    resourceType: 'MedicationRequest', status, intent: { reported: 'plan', planned: 'proposal' }[state] ?? 'order', ...medication, authoredOn: when, dosageInstruction: dosage,
    ...form === 'nextGen' ? { note: reason && [reason] } : { statusReason: reason }, doNotPerform: state === 'forbidden' || undefined,
    ...state === 'reported' ? (form === 'drChrono' ? { reportedReference: { reference: 'Patient/1' } } : { reportedBoolean: true }) : {},
  };
}

function resultOf(fact, when) {
  const { state, form, number, specimen } = fact;
  const range = (low, high, text) => ({ referenceRange: [{ low: { value: low }, high: { value: high }, text }] });
  const flag = (code, text) => ({ interpretation: [coded(code, text)] });
  const judgement = {
    normal: { usCore: range(1, 990), nextGen: range(1, 990, '1 - 990 mmol/L') }[form] ?? flag('N'),
    high: { usCore: range(1, 9), nextGen: { referenceRange: [{ text: '1-9' }] }, epic: flag('A', 'Abnormal') }[form] ?? flag('H'),
    critical: { eClinicalWorks: { interpretation: [{ text: 'Critical high' }] }, nextGen: flag('H', 'High panic'), epic: flag('AA') }[form] ?? flag('HH'),
    unjudged: form === 'ukCore' ? range(1, 990, 'Critical Range') : {},
  }[state];
  const value = { eClinicalWorks: { valueString: `${number}` }, drChrono: { dataAbsentReason: coded('as-text', `${number} mmol/L`) } }[form] ?? { valueQuantity: { value: number, unit: 'mmol/L' } };
  const source = !specimen ? {} : form === 'ips' ? { contained: [{ resourceType: 'Specimen', id: 's', type: { text: specimen } }], specimen: { reference: '#s' } } : { specimen: { display: specimen } };
  const own = { resourceType: 'Observation', status: state === 'error' ? 'entered-in-error' : 'final', code: conceptOf(fact), effectiveDateTime: when, ...value, ...judgement, ...source };
  if (form !== 'ukCore') return own;
  return { resourceType: 'Observation', status: own.status, code: { text: 'Panel' }, contained: [{ ...own, id: 'r' }], hasMember: [{ reference: '#r' }] };
}

function cdaOf({ kind, name, number }, when = '') {
  const [code, more] = { allergy: ['48765-2', `Sign ${number}`], medicine: ['10160-0', `${number} mg a day`], problem: ['11450-4', 'active'] }[kind];
  const text = `<text><table><tbody><tr><td>${name}</td><td>${more}</td></tr></tbody></table></text>`;
  return `<ClinicalDocument xmlns="urn:hl7-org:v3"><title>Letter</title><effectiveTime value="${when.slice(0, 10).replaceAll('-', '')}"/><component><structuredBody><component><section>
    <code code="${code}"/>${number % 2 ? text : `<component><section><title>Part</title>${text}</section></component>`}</section></component></structuredBody></component></ClinicalDocument>`;
}

function xmlOf(name, value) {
  if (value === undefined) return '';
  if (Array.isArray(value)) return value.map((each) => xmlOf(name, each)).join('');
  if (typeof value !== 'object') return `<${name} value="${value}"/>`;
  return `<${name}>${Object.entries(value).map(([key, each]) => xmlOf(key, each)).join('')}</${name}>`;
}

/** Return a fact as a resource, or as the text of a file. */
export function contentOf(fact) {
  const { kind, form, days, changed } = fact;
  const when = momentOf(days, form);
  if (form === 'cda') return cdaOf(fact, when);
  const problem = () => ({ resourceType: 'Condition', ...statusOf(fact), code: conceptOf(fact), recordedDate: when });
  const { resourceType, ...rest } = { allergy: allergyOf, denial: allergyOf, problem, medicine: medicineOf, result: resultOf }[kind](fact, when);
  // Some systems call every resource "1".
  const elements = { id: '1', meta: changed === null ? undefined : { lastUpdated: momentOf(changed) }, ...rest };
  if (form === 'xml') return xmlOf(resourceType, elements).replace('>', ' xmlns="http://hl7.org/fhir">');
  return form === 'ips' ? { resourceType: 'Bundle', type: 'document', entry: [{ resource: { resourceType, ...elements } }] } : { resourceType, ...elements };
}
