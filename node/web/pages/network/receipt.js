// The receipt of a transaction: #receipt/ID. It is the file that proves the transaction to anybody.
import { hex } from '../../js/bytes.js';
import { time, words, wordsWith } from '../../words/words.js';
import { html } from '../template.js';
import { lead, save } from '../view.js';
import { sentencesOf } from './block_list.js';
import { blockLink, checkedPage, factList, notFound, passed, receiptOf, receiptSteps, technical } from './proofs.js';
import { callOf } from './transaction.js';

/** @param {import('./proofs.js').Here} here */
export const show = (here) => checkedPage(words('page.receipt'), async () => {
  const receipt = await receiptOf(here, here.argument.toLowerCase());
  if (!receipt) return notFound('transaction.none');
  const { transaction } = receipt;
  return html`${lead(words('ledger.receipt.lead'))}${passed(receipt, receiptSteps(receipt, here))}
    <section class="card stack" id="receipt"><h2 class="net-sentences">${sentencesOf([callOf(receipt)], here.names)}</h2>
      ${factList([['verify.when', time(receipt.timeMs)], ['verify.by', here.names.hospitals(receipt.signedBy)], ['page.block', blockLink(receipt)]])}
      ${technical([['transaction.id', transaction], ['block.hash', receipt.hash], ['block.chain', hex(here.network.chainId)]])}</section>
    <p class="row"><button class="main" id="save" @click=${() => save(receipt.file, `caretrace-${transaction.slice(0, 12)}.receipt`)}>${words('ledger.receipt.save')}</button>
      <a class="button" href="#transaction/${transaction}">${words('page.transaction')}</a></p>
    <p class="soft">${wordsWith('ledger.receipt.hint', { page: html`<a href="#verify">${words('page.verify')}</a>` })}</p>`;
});
