// Names the person, or the study, behind an entry of a patient's list.
import { words } from '../../words/words.js';
import { staffMember } from '../looks.js';
import { studyOf } from './visits.js';

/**
 * @typedef {import('./visits.js').Line} Line
 * @typedef {{ name: string, about: string, initials?: string }} Person
 */

/**
 * @param {any} names
 * @param {Line} line
 * @returns {Person}
 */
export function personOf(names, line) {
  // A line from a hospital's own log names an employee of that system, and has no DID to look up.
  if (line.origin === 'ehr') return staffMember(names, /** @type {any} */ (line));
  const study = line.action === 'export-for-study' && names.study(studyOf(line));
  return study ? { name: study.title ?? words('who.study'), about: words('activity.withoutName') } : names.person(line.actor, line.actor_role);
}
