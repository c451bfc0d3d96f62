// Keeps the calls that were signed here until the ledger has decided on them, so that a broken connection or a closed
// page loses none. An entry has the `id` and `envelope` of a call, and when it expires (`untilS`). Its `key` and `signedS`
// are those of the first signature. `isLate`: it takes longer than usual. `isAsked`: it is signed again only if its
// signer agrees. `isOvertaken`: they have signed a restriction since, or another choice of the same kind. `undoing`: the
// keys of earlier delegations that may land after this end. It is then signed once more (`isSecond`).
import { base64, fromBase64 } from './bytes.js';

// Each entry is an item of its own. With one list, two windows that write at the same moment would lose one's entry.
const PREFIX = 'caretrace.outbox.';
const OLD_LIST = 'caretrace.outbox';
export const LIFETIME_S = 600;
export const LASTING_S = 23 * 3600;

// The same as in caretrace/protocol/transaction.py.
const RESTRICTIONS = ['consent.revoke', 'consent.stop', 'consent.exclude', 'identity.end_delegation', 'identity.end_guardianship',
  'identity.object_to_recovery', 'identity.revoke_practitioner', 'identity.unlink', 'record.request_erasure',
  'record.take_back', 'study.stop', 'study.withdraw', 'study.withdraw/2', 'access.review', 'product.recall', 'product.recall/2'];

/** Whether a call lives for 23 hours, and is always signed again: it is urgent, and does no harm if it lands late. */
export function isLasting(method, args) {
  if (method === 'consent.change_care_team') return args.team !== null && args.joining.length === 0;
  if (method === 'consent.set_research_rule') return args.rule === null;
  if (method === 'consent.set_research_rule/2') return false;
  return RESTRICTIONS.includes(method);
}

// In a window that stores nothing, or whose storage is full, the entries last as long as the page.
const unstored = new Map();
let tellChanged = () => {};
/** Call `tell` whenever an entry changes. */
export const whenChanged = (tell) => { tellChanged = tell; };

/** What an act on the storage returns; null if the browser refuses it, or the item is damaged. */
export function tried(act) {
  try {
    return act(localStorage);
  } catch {
    return null;
  }
}
const item = (name) => tried((storage) => JSON.parse(storage.getItem(name)));
const entryOf = (key) => unstored.get(key) ?? item(PREFIX + key);

function write(entry) {
  if (tried((storage) => storage.setItem(PREFIX + entry.key, JSON.stringify(entry))) === null) unstored.set(entry.key, entry);
  else unstored.delete(entry.key);
}

/** All entries, the oldest first. Earlier releases kept one list, with fewer fields. */
function read() {
  const old = item(OLD_LIST);
  if (Array.isArray(old)) {
    localStorage.removeItem(OLD_LIST);
    old.forEach((entry, i) => write({ key: entry.id, signedS: entry.untilS - LIFETIME_S, order: i - old.length, ...entry }));
  }
  const names = tried((storage) => Array.from({ length: storage.length }, (_, i) => storage.key(i))) ?? [];
  const keys = names.filter((name) => name?.startsWith(PREFIX)).map((name) => name.slice(PREFIX.length));
  return [...new Set([...keys, ...unstored.keys()])].sort().map(entryOf).filter(Boolean).sort((a, b) => a.order - b.order);
}
const stored = (entry) => (entry.envelope ? { ...entry, envelope: base64(entry.envelope) } : entry);

/** The keys of the entries that this window is carrying out. */
export const underWay = new Set();
/** Whether the entries outlast the page. */
export const isStored = () => unstored.size === 0;
export function keep(me, signed) {
  write(stored({ did: me.did, ...signed, order: (read().at(-1)?.order ?? 0) + 1 }));
  tellChanged();
}
export function forget(key) {
  unstored.delete(key);
  tried((storage) => storage.removeItem(PREFIX + key));
  tellChanged();
}
/** Change some fields of the entry with this key, if it is still there. */
export function change(key, fields) {
  const entry = entryOf(key);
  if (entry) write({ ...entry, ...stored(fields) });
  tellChanged();
}
/** The key of the entry that another window has removed, by its storage event; null for other events. */
export const removedBy = ({ key, newValue }) => (key?.startsWith(PREFIX) && newValue === null ? key.slice(PREFIX.length) : null);
/** A person's entries, the oldest first. */
export const left = (me) => read().filter(({ did }) => did === me.did)
  .map((entry) => ({ ...entry, envelope: fromBase64(entry.envelope) }));
