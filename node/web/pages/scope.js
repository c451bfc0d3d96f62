// The scope of a consent: the default one, and its name.
import { words } from '../words/words.js';
import { namedKinds } from './names.js';

/** The sections of the International Patient Summary. Alerts are documents, and its social history is among the notes. */
export const USUAL = ['condition', 'medication', 'allergy', 'laboratory', 'vital-signs', 'procedure', 'immunization', 'device', 'note', 'document'];

/** @param {string[]} categories */
export const formatScope = (categories) => (String([...categories].sort()) === String([...USUAL].sort()) ? words('named.summary') : namedKinds(categories));
