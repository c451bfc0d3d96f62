// What the desk decides without asking anybody: what a scanned code means for the chosen person, and a parent's end.
//
// A `Task` is what a code asks for:
// * 'register': a new account.
// * 'move': a patient of another hospital chooses this one.
// * 'claim': the person takes over an unclaimed chart, which the hospital has made without an account.
// * 'link': the hospital stores this person's records in an account that exists.
// * 'recover': a new key replaces the old one, by a call that the code carries.
// * 'startRecovery': the desk begins a recovery for a new key. 'confirmRecovery': it is the second check of one.
import { mrnValue } from '../../js/mrn.js';
import { Trouble } from '../../js/errors.js';

/**
 * @typedef {{ patient: string | null, name: string | null, birth_date: string | null, number: string | null, address?: string | null,
 *   death?: string, restrictions?: string[], identified_as?: string, merged_with?: string[] }} Person
 * @typedef {{ patient: string, unclaimed: boolean, second_member_needed: boolean, objected: boolean, private_from_age?: number, pages: string | null,
 *   claimed_height?: number | null, no_new_files?: string | null, desk_recovery?: boolean, keys_to_confirm?: string[], accounts_to_recover?: string[],
 *   guardians?: { guardian: string, name: string | null, until: string }[], death?: string, restrictions?: string[], other_charts_at?: string[] }} PatientFile
 * @typedef {'register' | 'move' | 'claim' | 'startRecovery' | 'confirmRecovery' | 'recover' | 'link'} Task
 */

const ADULT_YEARS = 18;

/**
 * What the desk is asked to do for a person.
 * @param {Person} person
 * @param {PatientFile | null} file The person's file.
 * @param {{ did: string, task: Task }} code
 * @returns {Task}
 * @throws {Trouble} if the code would give the person a second file, or is somebody else's.
 */
export function taskFor({ patient }, file, { did, task }) {
  if (patient === did && (task === 'register' || task === 'link')) {
    throw new Trouble(file?.unclaimed ? 'visitor.has_file' : 'visitor.nothing_to_do', 'the person has this file');
  }
  if (patient && task === 'register') throw new Trouble(file?.unclaimed ? 'visitor.has_file' : 'visitor.has_account', 'the person has a file');
  // The node matches an admitted patient's chart with their account at another hospital.
  if (task === 'link' && file?.unclaimed) return task;
  if (task === 'confirmRecovery' && file?.accounts_to_recover?.includes(did)) return task;
  // A file without a key has a name, so its claim belongs to the person who has that file.
  if (patient !== did && (patient || task === 'claim')) throw new Trouble('visitor.other_person', 'the code is for another file');
  if (task === 'startRecovery' && !file?.desk_recovery) throw new Trouble('visitor.not_agreed', 'the patient has not agreed');
  return task;
}

/**
 * The day on which somebody comes of age; empty if that is over, or the birth date is not a whole day.
 * @param {string | null} born
 * @param {string} today
 */
export function dayOfAge(born, today) {
  if (born?.length !== 10) return '';
  const day = new Date(`${born}T00:00Z`);
  day.setUTCFullYear(day.getUTCFullYear() + ADULT_YEARS);
  const text = day.toISOString().slice(0, 10);
  return text > today ? text : '';
}

/**
 * Whether somebody is surely or possibly under age. Without a birth date, nobody counts as a child.
 * @param {string | null} born A day, a month or a year.
 * @param {string} today
 */
export const isChild = (born, today) => !!born && born.padEnd(10, '~') > `${Number(today.slice(0, 4)) - ADULT_YEARS}${today.slice(4)}`;

/**
 * The hospital's number as people know it, without its system.
 * @param {Person} person
 */
export const numberOf = ({ number }) => (number?.startsWith('|') ? '' : mrnValue(number));
