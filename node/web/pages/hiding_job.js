// Checks a job of *Hide* that was left for later (js/restrictions.js).
// It reads no record, because each read is a line in her trail, and she may not be there. Nor has it kept which facts she
// ticked. So if anything may be missing, she is asked to hide the record again.
import { Account } from '../js/account.js';
import { listMissed } from './hiding.js';
import { actorsOf, isStanding } from './names.js';
import { RecordFile } from './record_list.js';

/** @type {import('../js/restrictions.js').SendRest} */
export async function checkHidden(here, { hidden, ...basis }) {
  const missed = await listMissed(await RecordFile.of(here, here.patient, null), basis);
  if (missed.length) return 'repeat';
  // The page may have been closed before all exclusions were signed.
  const rules = await (await Account.load(here)).allRules();
  const fromAll = rules.filter((rule) => rule.kind === 'exclusion' && isStanding(rule) && !actorsOf(rule.provision).length);
  const excluded = new Set(fromAll.flatMap((rule) => rule.provision.records));
  return hidden.every((/** @type {string} */ id) => excluded.has(id)) ? null : 'repeat';
}
