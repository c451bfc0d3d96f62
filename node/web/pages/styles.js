// Style sheets that only some pages need.
import { Trouble } from '../js/errors.js';

/** @type {Map<string, Promise<unknown>>} */
const sheets = new Map();

/**
 * Add a style sheet to the page, once. After a failure, the next call tries again.
 * @param {string} address its path in `node/web`
 */
export function loadStyle(address) {
  const loading = sheets.get(address) ?? new Promise((resolve, reject) => {
    const link = Object.assign(document.createElement('link'), { rel: 'stylesheet', href: new URL(`..${address}`, import.meta.url).href });
    link.addEventListener('load', resolve);
    link.addEventListener('error', () => {
      sheets.delete(address);
      link.remove();
      reject(new Trouble('page_not_loaded', `${address} did not load`));
    });
    document.head.append(link);
  });
  sheets.set(address, loading);
  return loading;
}
