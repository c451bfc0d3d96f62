// What the pages of a block, a transaction and a receipt share. They show facts only after this browser has checked them.
import { Trouble } from '../../js/errors.js';
import { verified } from '../../js/ledger.js';
import { ask, get } from '../../js/node.js';
import { need } from '../../js/receipt.js';
import { number, words } from '../../words/words.js';
import { html } from '../template.js';
import { icon } from '../view.js';

/**
 * @typedef {object} Here
 * @property {{ kind: string, did?: string, isByLogin?: boolean }} me
 * @property {string} patient
 * @property {string[] | null} scopes
 * @property {string} argument
 * @property {{ name: string, chainId: Uint8Array, sets: { members: [string][] }[] }} network
 * @property {import('../names.js').Names} names
 */

/**
 * @typedef {object} Commit a block that a quorum has signed
 * @property {number} height
 * @property {number} timeMs
 * @property {string[]} signedBy
 * @property {number} of
 * @property {number} quorum
 * @property {string} proposer
 * @property {number} callCount
 * @property {string} hash
 * @property {string} parent
 * @property {string} stateRoot
 */

/**
 * @typedef {Commit & { transaction: string, id: Uint8Array, method: string, payer: string, signers: Uint8Array[], code: string,
 *   events: [string, ...unknown[]][], file: Uint8Array }} Receipt
 */

const TRANSACTION_ID = /^[0-9a-f]{64}$/;

// The kind 'staff' is a privacy officer or a clerk if they came by the hospital's login, and otherwise the operator.
/** @param {Here['me']} me */
export const isOperator = (me) => me.kind === 'staff' && !me.isByLogin;

/**
 * Fetch and check the receipt of a transaction. Returns null if the node knows none that this person may see.
 * @param {Here} here
 * @param {string} id
 * @param {{ isLook?: boolean }} options whether the page shows or saves the people in it
 * @returns {Promise<Receipt | null>}
 */
export async function receiptOf({ me, network }, id, { isLook = true } = {}) {
  if (!TRANSACTION_ID.test(id)) return null;
  try {
    // The node tells patients that an office has looked. It finds them in this answer, and cannot in a receipt.
    if (isLook && me.kind === 'staff') await get(me, `/v1/transactions/${id}`);
    const file = new Uint8Array(await (await ask(me, 'GET', `/v1/transactions/${id}/receipt`)).arrayBuffer());
    const receipt = await verified(file, network);
    need(receipt.transaction === id, 'it is the receipt of another transaction');
    return { ...receipt, file };
  } catch (error) {
    const { code, isPending } = /** @type {{ code?: string, isPending?: boolean }} */ (error);
    if (isPending) throw new Trouble('tx.not_committed', 'the transaction is pending');
    if (code === 'tx.not_found') return null;
    throw error;
  }
}

/**
 * A page with its title. If a check fails, the page has only the warning.
 * @param {string} title
 * @param {() => Promise<unknown>} content
 */
export async function checkedPage(title, content) {
  const shown = await content().catch((error) => {
    if (!['receipt.invalid', 'receipt.epoch_unknown'].includes(error.code)) throw error;
    return html`<section class="card alarm tight" id="not-genuine"><h2 class="kind">${icon('alert')}${words('ledger.bad')}</h2>
      <p>${words('ledger.badHint')}</p>
      <details><summary>${words('ledger.technical')}</summary><p lang="en">${error.message}</p></details></section>`;
  });
  return html`<div class="net-proof stack"><h1>${title}</h1>${shown}</div>`;
}

/**
 * What this browser has checked of a block, step by step.
 * @param {Commit} commit
 * @param {Here} here
 */
export const blockSteps = ({ signedBy, of, quorum, height }, { names, network }) => [
  words('ledger.step.quorum', { hospitals: names.hospitals(signedBy), height: number(height), quorum, of }),
  words('ledger.step.genesis', { network: network.name }),
];

/**
 * The same for a receipt.
 * @param {Receipt} receipt
 * @param {Here} here
 */
export const receiptSteps = (receipt, here) => [
  words('ledger.step.signers', { count: receipt.signers.length }), words('ledger.step.included', { height: number(receipt.height) }),
  ...blockSteps(receipt, here),
];

/**
 * A check that has passed: one line, which unfolds.
 * @param {Commit} commit
 * @param {string[]} steps
 */
export const passed = ({ signedBy, of }, steps) => html`<details class="net-check" id="genuine">
  <summary>${icon('check')}${words('ledger.good', { count: signedBy.length, of })}</summary>
  <ol>${steps.map((step) => html`<li>${step}</li>`)}</ol></details>`;

/** @param {[string, unknown][]} facts each with the key of its name. Those without a value are left out */
export const factList = (facts) => html`<dl class="net-facts">${facts.filter(([, value]) => value).map(([key, value]) =>
  html`<div><dt>${words(key)}</dt><dd>${value}</dd></div>`)}</dl>`;

/** @param {[string, string][]} facts */
export const hashList = (facts) => factList(facts.map(([key, value]) => [key, value && html`<span class="code">${value}</span>`]));

/** @param {[string, string][]} facts */
export const technical = (facts) => html`<details><summary>${words('ledger.technical')}</summary>${hashList(facts)}</details>`;

/** @param {Receipt} receipt */
export const blockLink = ({ height, transaction }) =>
  html`<a href="#block/${height}/${transaction}">${words('block.title', { height: number(height) })}</a>`;

/** @param {string} key */
export const notFound = (key) => html`<p class="none" id="not-found">${words(key)}</p>`;
