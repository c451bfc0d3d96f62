// One step that closes a file, stops the copying into it, and asks for its erasure. `cli/close_file.py` does the same.
import { LETTERS, parseDid, rawId } from '../js/bytes.js';
import { commit, proven, provision, required, submit } from '../js/ledger.js';
import { get, getAll } from '../js/node.js';
import { words } from '../words/words.js';
import { actorsOf, isStanding } from './names.js';
import { doing, h, say, summary, sure } from './view.js';

// The same as CLOSING in caretrace/protocol/consent.py.
const ACTIONS = ['read', 'correct', 'share'];
const GUARDIANS_ERASE_SINCE = 5;
const AT_ONCE = 50;

/** @param {any} rule A consent or an exclusion. */
function isClosing(rule) {
  const { actions, purposes, categories, tags, records, provisions, days, period } = rule.provision;
  const limits = [actorsOf(rule.provision), purposes, categories, tags, records, provisions, Object.values({ ...days }), Object.values({ ...period })];
  return rule.kind === 'exclusion' && isStanding(rule) && rule.emergency && !rule.withheld
    && String(actions) === String(ACTIONS) && !limits.flat().some(Boolean);
}

/**
 * Ask for the erasure of all records, also of those that a hospital adds meanwhile. Return their number.
 * @param {any} here
 */
async function eraseAll({ me, network, patient }) {
  /** @type {Set<string>} */
  const asked = new Set();
  for (;;) {
    const records = await getAll(me, '/v1/records', { patient }, 'records', 'before');
    const left = records.filter(({ record, erasure }) => !erasure && !asked.has(record)).map(({ record }) => record);
    if (!left.length) return asked.size;
    while (left.length) {
      const some = left.splice(0, AT_ONCE);
      const sent = await submit(me, network, some.map((id) => ['record.request_erasure', { record: rawId(LETTERS.record, id) }]));
      for (const { id, problem } of sent) {
        if (problem) throw problem;
        required(await proven(me, network, id));
      }
      for (const id of some) asked.add(id);
    }
  }
}

/**
 * The part of Sharing that closes the file. Only the patient and guardians get it.
 * @param {any} here
 * @param {any[]} consents
 * @param {{ delegate: string, scopes: string[], attested_by: string[] }[]} delegates
 */
export async function closing(here, consents, delegates) {
  const { me, network, patient } = here;
  const isOwn = patient === me.did;
  if (!isOwn) {
    const isGuardian = delegates.some(({ delegate, scopes, attested_by: by }) => delegate === me.did && by.length > 0 && scopes.includes('read'));
    if (!isGuardian || (await get(me, '/v1/status')).protocol.version < GUARDIANS_ERASE_SINCE) return null;
  }
  const isClosed = consents.some(isClosing);
  const close = doing(async () => {
    say(words('app.signing'));
    if (!isClosed) {
      await commit(me, network, 'consent.exclude', {
        provision: provision({ effect: 'deny', actions: ACTIONS }), emergency: true, patient: isOwn ? null : parseDid(patient), dated: null,
      });
    }
    // If an erasure fails, the page must already show the exclusion.
    const count = await eraseAll(here).finally(() => here.show());
    say(words('close.done', { number: count }));
  });
  const told = isClosed ? ['isClosed'] : ['what', 'danger', 'stays', ...isOwn ? [] : ['guardian']];
  return h('div', { class: 'part', id: 'close-file' }, summary(words('close.title'), h('div', { class: 'stack' },
    told.map((key) => h('p', {}, words(`close.${key}`))),
    sure('close', words(isClosed ? 'close.eraseRest' : 'close.button'), words('close.sure'), close))));
}
