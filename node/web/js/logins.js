// Acts for clinicians who log in at the hospital: its node keeps their keys, and signs for them.
import { openBlob } from './blobs.js';
import { LETTERS, fromBase64, rawId, unhex } from './bytes.js';
import { Trouble } from './errors.js';
import { proven, required } from './ledger.js';
import { ask, post } from './node.js';

const TOGETHER_MAX = 200; // One disclosure.
const GROUPS_AT_ONCE = 4; // They share their blocks, and their round trips to the custodian.

/**
 * Read records, and call `each` as `readRecords` does. The node cites an open emergency where no consent applies.
 * Each custodian has its own requests, so no other's records wait in a response for a silent one.
 */
export async function readByLogin(me, records, each) {
  const custodians = [...new Set(records.map(({ custodian }) => custodian))];
  const workers = custodians.flatMap((name) => {
    const left = records.filter(({ custodian }) => custodian === name).map(({ record }) => record);
    const work = async () => {
      while (left.length) await readGroup(me, left.splice(0, TOGETHER_MAX), each);
    };
    return Array.from({ length: GROUPS_AT_ONCE }, work);
  });
  // All are awaited, so that no record arrives after the error.
  for (const result of await Promise.allSettled(workers)) {
    if (result.status === 'rejected') throw result.reason;
  }
}

async function readGroup(me, records, each) {
  // The page has chosen these records, not the person. So a refusal is no line in the patient's trail.
  const { read, refused } = await post(me, '/readings', { records, is_search: true });
  const accesses = [];
  for (const one of read) {
    const [opened, error] = await open(me, one).then((found) => [found, null], (failure) => [null, failure]);
    if (opened && !one.is_confirmed) accesses.push(one.permit.access);
    each(one.permit.record, opened, error);
  }
  for (const { record, code, detail } of refused) each(record, null, new Trouble(code, detail));
  // If this is lost, the trail says that the records were served, but not that they were received.
  if (accesses.length) post(me, '/received', { accesses }).catch(() => null);
}

async function open(me, { permit, key, content }) {
  const blob = content ? fromBase64(content)
    : new Uint8Array(await (await ask(me, 'GET', `/v1/accesses/${permit.access}/content`)).arrayBuffer());
  return { access: rawId(LETTERS.access, permit.access), ...openBlob(unhex(key), blob, unhex(permit.commitment)) };
}

/** Have the node sign a call. If the ledger refuses it, the error has the facts and the proof, as with an own key. */
export async function commitByLogin(me, network, path, said) {
  try {
    return await post(me, path, said);
  } catch (error) {
    if (error.status === 403 && error.transaction) required(await proven(me, network, error.transaction));
    throw error;
  }
}
