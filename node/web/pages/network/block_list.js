// Blocks in sentences. They name hospitals, and never people.
import { hasWords, number, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { whatWasDone } from '../verify.js';
import { deedsOf } from './figures.js';
import { clock } from './map.js';

/** @typedef {import('./map.js').HospitalNames} HospitalNames */

/**
 * @typedef {object} Block an entry of `GET /v1/blocks`
 * @property {number} height
 * @property {string} time
 * @property {string[]} signers
 * @property {number} validators
 * @property {number} tx_count
 * @property {import('./figures.js').Call[]} calls
 * @property {number} hidden
 * @property {string} header
 * @property {string} result
 * @property {string} certificate
 */

const DEEDS_MAX = 3;

/**
 * What some calls did, each kind in one sentence.
 * @param {import('./figures.js').Call[]} calls
 * @param {HospitalNames} names
 */
export function sentencesOf(calls, names) {
  return deedsOf(calls).map(({ method, member, isRefused, count }) => {
    const key = `calls.${method}${isRefused ? '.refused' : ''}`;
    const places = { count, hospital: names.hospital(member), what: whatWasDone(method) };
    const text = words(hasWords(key) ? key : isRefused ? 'calls.otherRefused' : 'calls.other', places);
    return html`<span class=${isRefused ? 'net-refused' : omitted}>${text}</span>`;
  });
}

/**
 * What a list of a block's calls leaves out.
 * The node sends only a block's first calls. `hidden` counts those of them that do not concern this member.
 * @param {Block} block
 */
export function leftOut({ tx_count: all, calls, hidden }) {
  const more = all - calls.length - hidden;
  return [hidden && words('blocks.hidden', { count: hidden }), more && words('blocks.more', { count: more }), !all && words('blocks.empty')]
    .filter(Boolean).map((text) => html`<span class="soft">${text}</span>`);
}

/**
 * @param {Block[]} blocks
 * @param {HospitalNames} names
 * @param {(height: number) => string | null} addressOf where a block's page is; null if there is none
 */
export function blockList(blocks, names, addressOf) {
  if (!blocks.length) return html`<p class="none">${words('blocks.none')}</p>`;
  return html`<ol class="net-blocks">${blocks.map((block) => {
    const [title, address] = [words('block.title', { height: number(block.height) }), addressOf(block.height)];
    const sentences = sentencesOf(block.calls, names);
    const hasMore = sentences.length > DEEDS_MAX;
    return html`<li data-height=${block.height}>
      ${address ? html`<a href=${address}>${title}</a>` : html`<strong>${title}</strong>`}
      <p>${sentences.slice(0, DEEDS_MAX)}${hasMore ? html`<span class="soft">${words('blocks.moreKinds')}</span>` : omitted}${leftOut(block)}</p>
      <small>${clock(block.time)}<br><span>${words('blocks.signed', { count: block.signers.length, of: block.validators })}</span></small>
    </li>`;
  })}</ol>`;
}
