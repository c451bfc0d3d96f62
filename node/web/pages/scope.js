// The scope of a consent: the default one, and its name.
import { words } from '../words/words.js';
import { namedKinds } from './names.js';

export const WITHOUT_LETTERS = ['condition', 'medication', 'allergy', 'laboratory', 'vital-signs', 'procedure', 'immunization', 'device', 'imaging'];
/** All but genetic results. Alerts are documents, pregnancy and social history are notes, and a radiologist's report is imaging. */
export const USUAL = [...WITHOUT_LETTERS, 'note', 'document'];

/** @type {(purpose: string) => string} What a patient must know before signing, whatever the categories. */
export const consentNotice = (purpose) => [words('letIn.sensitive'), ...purpose === 'TREAT' ? [words('letIn.contacts')] : []].join(' ');

/** @type {(categories: string[]) => boolean} None means all. */
export const missesAlerts = (categories) => categories.length > 0 && !categories.includes('document');

export const ALL_KINDS = [...USUAL, 'genetics'];

/**
 * The kinds that a scope lacks, if it is shorter to name those: it lacks at most scans and genetic results. Otherwise null.
 * @param {string[]} categories none means all
 */
export function omittedKinds(categories) {
  const omitted = categories.length ? ALL_KINDS.filter((kind) => !categories.includes(kind)) : [];
  return omitted.every((kind) => ['imaging', 'genetics'].includes(kind)) ? omitted : null;
}

/** @param {string[]} categories */
export function formatScope(categories) {
  const omitted = omittedKinds(categories);
  return omitted?.length ? words('named.usual', { what: namedKinds(omitted) }) : namedKinds(categories);
}

/** Begins the argument of Share if she answers somebody's attempt: the form then begins with the records that they wanted. */
export const AS_WANTED = 'wanted:';
