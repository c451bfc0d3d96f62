// The scope of a consent: the default one, and its name.
import { words } from '../words/words.js';
import { namedKinds } from './names.js';

export const WITHOUT_LETTERS = ['condition', 'medication', 'allergy', 'laboratory', 'vital-signs', 'procedure', 'immunization', 'device'];
/** The fewest categories that cover the International Patient Summary. Alerts are documents, and pregnancy and social history are notes. */
export const USUAL = [...WITHOUT_LETTERS, 'note', 'document'];

/** @type {(purpose: string) => string} What a patient must know before signing, whatever the categories. */
export const consentNotice = (purpose) => [words('letIn.sensitive'), ...purpose === 'TREAT' ? [words('letIn.contacts')] : []].join(' ');

/** @param {string[]} categories */
export const formatScope = (categories) => (String([...categories].sort()) === String([...USUAL].sort()) ? words('named.usual') : namedKinds(categories));
