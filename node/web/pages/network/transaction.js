// One transaction: #transaction/ID. All its facts come from its checked receipt. Only the names come from the node.
//
// js/trail.js turns a receipt's events into lines, and keeps each line's event as `said`. A `code` is 'ok' or a
// refusal. The `payer` is the hospital through which the transaction was sent.
import { LETTERS, typedId } from '../../js/bytes.js';
import { groundOf, linesOf } from '../../js/trail.js';
import { hasWords, time, words } from '../../words/words.js';
import { html } from '../template.js';
import { sentencesOf } from './block_list.js';
import { blockLink, checkedPage, factList, notFound, passed, receiptOf, receiptSteps, technical } from './proofs.js';

/** @typedef {import('./proofs.js').Here} Here */
/** @typedef {import('./proofs.js').Receipt} Receipt */
/** @typedef {{ action: string, actor: string | null, patient: string | null, purpose: string | null, code: string, said: any }} Line */

/**
 * @param {Receipt} receipt
 * @returns {Line[]}
 */
const linesIn = (receipt) => linesOf({ patient: null, outcomes: [receipt] });

/**
 * A receipt as `GET /v1/blocks` would show its call. One about several records counts each of them.
 * @param {Receipt} receipt
 * @returns {import('./figures.js').Call}
 */
export function callOf(receipt) {
  const { transaction, method, payer: member, code } = receipt;
  const records = linesIn(receipt).filter(({ action }) => action === 'read' || action === 'add-record');
  const codes = records.length ? records.map((line) => line.code) : [code];
  const done = codes.filter((each) => each === 'ok').length;
  return { transaction, method, member, done, refused: codes.length - done };
}

/**
 * Who acted and for which patient, by the names that this person may know.
 * @param {Here} here
 * @param {Line} line
 * @returns {Promise<[string, unknown][]>}
 */
async function peopleIn({ me, names }, { action, actor, patient, said }) {
  const isStaff = Boolean(actor?.startsWith('did:') && (said.requester ?? said.researcher ?? (said.delegate ? null : said.practitioner)));
  await Promise.all([isStaff && actor !== patient && names.look([actor]), patient && me.kind !== 'patient' && names.lookPatients([patient], me)]);
  const nameOf = (/** @type {string} */ did) => (did !== me.did && did === patient ? names.patient(did) : names.person(did).name);
  return [[action === 'read' ? 'transaction.reader' : 'verify.who', actor && actor !== patient && nameOf(actor)],
    ['transaction.patient', patient && nameOf(patient)]];
}

/**
 * The consents that a transaction grants or revokes, or the grounds on which it permits reads.
 * @param {Line[]} lines
 */
function groundsIn(lines) {
  const events = new Set(lines.filter(({ code }) => code === 'ok').map(({ said }) => said));
  /** @type {Uint8Array[]} */
  const ids = [...events].flatMap(({ consent, permitted = [], grounds = [] }) => [
    consent,
    ...permitted.map((/** @type {unknown[]} */ [, , ofPermit]) => ofPermit),
    ...grounds.map((/** @type {unknown[]} */ [ofDisclosure]) => ofDisclosure),
  ]).filter(Boolean);
  // A ground such as a treatment has a special id in the place of a consent's.
  const texts = ids.map((id) => (groundOf(id) ? words(`ground.${groundOf(id)}`) : words('transaction.consent', { id: typedId(LETTERS.consent, id) })));
  return [...new Set(texts)].join(', ');
}

/** @param {Here} here */
export const show = (here) => checkedPage(words('page.transaction'), async () => {
  const receipt = await receiptOf(here, here.argument.toLowerCase());
  if (!receipt) return notFound('transaction.none');
  const lines = linesIn(receipt);
  const [first] = lines;
  const refusals = [...new Set([receipt, ...lines].map(({ code }) => code))].filter((code) => code !== 'ok');
  const purpose = `purpose.${first.purpose}`;
  return html`${passed(receipt, receiptSteps(receipt, here))}
    <section class="card stack" id="transaction"><h2 class="net-sentences">${sentencesOf([callOf(receipt)], here.names)}</h2>
      ${factList([...await peopleIn(here, first), ['transaction.purpose', first.purpose && (hasWords(purpose) ? words(purpose) : first.purpose)],
    ['transaction.ground', groundsIn(lines)], ['verify.when', time(receipt.timeMs)], ['page.block', blockLink(receipt)]])}
      ${technical([['transaction.id', receipt.transaction], ['transaction.method', receipt.method], ['transaction.payer', receipt.payer], ['transaction.refusal', refusals.join(', ')],
    ['transaction.events', [...new Set(receipt.events.map(([kind]) => kind))].join(', ')]])}</section>
    <p><a class="button" href="#receipt/${receipt.transaction}">${words('transaction.receipt')}</a></p>`;
});
