// How the pharmacy's pages name goods, and say what went wrong.
import { hasWords, stated, words } from '../../words/words.js';
import { html } from '../template.js';
import { troubleWords } from '../view.js';

/**
 * @typedef {{ me: any, names: any, argument: string }} Here
 * @typedef {{ name: string, strength: string | null }} Product
 */

const SERIALS_SHOWN_MAX = 10;

/** @param {{ gtin?: string, product?: Product | null }} goods */
export const productName = ({ gtin, product }) => (product
  ? html`<span class="product">${product.name}${product.strength ? html` <span class="strength">${product.strength}</span>` : ''}</span>`
  : html`<span class="product">${words('goods.unnamed')} <span class="strength">${gtin}</span></span>`);

/**
 * The ledger has the last second of an expiry date in UTC. In local time, that could be the next day.
 * @param {string} expires
 */
export const expiryDay = (expires) => stated(expires.slice(0, 10));

/** @param {string[]} serials */
export const someOf = (serials) => [...serials.slice(0, SERIALS_SHOWN_MAX), ...(serials.length > SERIALS_SHOWN_MAX ? ['…'] : [])].join(', ');

/**
 * What went wrong, without the codes and commands that the node has for operators.
 * @param {any} error
 */
export function why(error) {
  const ofField = `goods.${error.code}.${error.facts?.field}`;
  if (hasWords(ofField)) return words(ofField);
  return hasWords(`trouble.${error.code}`) ? troubleWords(error) : words('goods.failed');
}
