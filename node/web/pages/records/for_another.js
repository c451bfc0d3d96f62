// What somebody who acts for a patient is told above each list of her records.
//
// It does not depend on whether anything is hidden, because that would tell them so.
import { words } from '../../words/words.js';
import { h } from '../view.js';

/**
 * Whether these records are another person's. A chart that somebody has activated is their own.
 * @param {any} here
 */
export const actsForAnother = ({ me, patient, names }) => patient !== me.did && !names.activated.has(patient);

/** @param {any} here */
export const incompleteNote = (here) => actsForAnother(here) && h('p', { class: 'soft', id: 'for-another' }, words('own.forAnother'));
