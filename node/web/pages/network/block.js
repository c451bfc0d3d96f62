// One block: #block/HEIGHT, or #block/HEIGHT/TRANSACTION for a transaction in it that no line of a trail begins with.
// Only the operator may request blocks. Everybody else sees a block through the receipts of their own trail.
import { hex, unhex } from '../../js/bytes.js';
import { verified } from '../../js/ledger.js';
import { get } from '../../js/node.js';
import { need, verifyCommit } from '../../js/receipt.js';
import { number, time, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { leftOut, sentencesOf } from './block_list.js';
import { blockSteps, checkedPage, factList, hashList, isOperator, notFound, passed, receiptOf, technical } from './proofs.js';
import { callOf } from './transaction.js';

/** @typedef {import('./proofs.js').Here} Here */
/** @typedef {{ commit: import('./proofs.js').Commit, calls: import('./figures.js').Call[], notes: unknown[] }} BlockContent */

const CALLS_MAX = 100;
const RECEIPTS_MAX = 20;

/**
 * @param {Here} here
 * @param {number} height
 * @returns {Promise<BlockContent | null>}
 */
async function asOperator({ me, network }, height) {
  /** @type {{ blocks: import('./block_list.js').Block[] }} */
  const { blocks: [block] } = await get(me, '/v1/blocks', { before: height + 1, limit: 1, calls: CALLS_MAX });
  if (block?.height !== height) return null;
  const commit = await verified([block.header, block.result, block.certificate].map(unhex), network, /** @type {any} */ (verifyCommit));
  need(commit.height === height, 'the signatures are those of another block');
  const notes = [...leftOut({ ...block, tx_count: commit.callCount }), block.calls.length ? html`<span class="soft">${words('block.unchecked')}</span>` : omitted];
  return { commit, calls: block.calls, notes };
}

/** @param {Here} here */
function trailOf({ me, patient, scopes }) {
  if (me.kind === 'staff') return '/v1/audit/network';
  return me.kind === 'practitioner' && !scopes ? `/v1/audit/practitioners/${me.did}` : `/v1/audit/patients/${patient}`;
}

/**
 * @param {Here} here
 * @param {number} height
 * @param {string} named a transaction that the address names, or nothing
 * @returns {Promise<BlockContent | null>}
 */
async function fromReceipts(here, height, named) {
  const ids = new Set(named ? [named] : []);
  // Each line that an officer gets counts as a look at its patient. So they get no more than the one that they follow.
  if (!named || here.me.kind !== 'staff') {
    // A page never ends within a block.
    const { entries } = await get(here.me, trailOf(here), { after: height - 1, limit: 1 });
    for (const line of entries) if (line.height === height) ids.add(line.transaction);
  }
  const fetched = await Promise.all([...ids].slice(0, RECEIPTS_MAX).map((id) => receiptOf(here, id, { isLook: false })));
  const receipts = fetched.flatMap((receipt) => (receipt?.height === height ? [receipt] : []));
  if (!receipts.length) return null;
  const count = receipts[0].callCount - receipts.length;
  return { commit: receipts[0], calls: receipts.map(callOf), notes: count ? [html`<span class="soft">${words('block.others', { count })}</span>`] : [] };
}

/**
 * @param {Here} here
 * @param {BlockContent} content
 */
function view(here, { commit, calls, notes }) {
  const { names } = here;
  return html`${passed(commit, blockSteps(commit, here))}
    <section class="card" id="calls"><h2>${words('block.calls', { count: commit.callCount })}</h2>
      <ul class="lines">${calls.map((call) => html`<li><p class="net-sentences">${sentencesOf([call], names)}</p>
        ${call.transaction ? html`<a href="#transaction/${call.transaction}">${words('page.transaction')}</a>` : omitted}</li>`)}</ul>
      <p class="net-sentences">${notes}</p></section>
    <section class="card">${factList([['verify.when', time(commit.timeMs)], ['block.proposer', names.hospital(commit.proposer)],
    ['verify.by', names.hospitals(commit.signedBy)]])}
      ${hashList([['block.hash', commit.hash], ['block.parent', commit.parent], ['block.stateRoot', commit.stateRoot]])}</section>`;
}

/**
 * The founding of the network. This browser has checked it before any page was shown.
 * @param {Here} here
 */
const genesis = ({ network, names }) => html`<section class="card">
  <p>${words('block.genesis', { network: network.name, hospitals: names.hospitals(network.sets[0].members.map(([name]) => name)) })}</p>
  ${technical([['block.chain', hex(network.chainId)]])}</section>`;

/** @param {Here} here */
export function show(here) {
  const height = /^\d{1,15}$/.test(here.argument) ? Number(here.argument) : null;
  const named = location.hash.split('/')[2] ?? '';
  return checkedPage(height === null ? words('page.block') : words('block.title', { height: number(height) }), async () => {
    if (height === null) return notFound('block.none');
    // This is 0 for the founding, which has no block to check, and null for a block that this person cannot get.
    const content = height && await (isOperator(here.me) ? asOperator(here, height) : fromReceipts(here, height, named));
    const missing = isOperator(here.me) ? 'block.none' : 'block.notYours';
    return html`${content === null ? notFound(missing) : content ? view(here, content) : genesis(here)}
      <p class="row spread">${isOperator(here.me) && height ? html`<a href="#block/${height - 1}" rel="prev">${words('block.before')}</a>` : omitted}
        <a href="#network">${words('page.network')}</a>
        ${isOperator(here.me) && content !== null ? html`<a href="#block/${height + 1}" rel="next">${words('block.after')}</a>` : omitted}</p>`;
  });
}
