// A document in which pages can be drawn and pressed without a browser; the tests in tests/cluster have real ones.
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';

const { JSDOM } = createRequire(new URL('../../../scripts/javascript/', import.meta.url))('jsdom');
const { window } = new JSDOM(readFileSync(new URL('../../../node/web/index.html', import.meta.url), 'utf8'));
globalThis.document = window.document;
globalThis.DOMParser = window.DOMParser;
Object.defineProperty(globalThis, 'navigator', { value: { languages: ['en-GB'] }, configurable: true });
const { element } = await import('../../../node/web/pages/template.js');

const { addEventListener } = window.EventTarget.prototype;
Object.assign(window.Element.prototype, {
  scrollIntoView() {},
  showModal() { this.setAttribute('open', ''); },
  addEventListener(name, listener, options) {
    this.listeners = { ...this.listeners, [name]: listener };
    addEventListener.call(this, name, listener, options);
  },
  /** Every element that a selector matches, in the order of the page. */
  all(selector) { return [...this.querySelectorAll(selector)]; },
  /** Do what is done when this happens to the element, and wait for it. lit-html keeps a template's listener in `_$AH`. */
  happens(name) {
    const listener = this.listeners[name];
    return (listener._$AH ?? listener)({ preventDefault() {}, currentTarget: this, target: this });
  },
});

/** An element's text on one line, without the indentation of its template. */
Object.defineProperty(window.Element.prototype, 'wording', { get() { return this.textContent.replace(/\s*\n\s*/g, ' ').trim(); } });

/** Open each row of Home or Activity. */
export function withRowsOpen(page) {
  for (const row of page.all('.rows article > details')) row.happens('toggle');
  return page;
}

/** All that a page shows, as one element. */
export function drawn(content) {
  const page = document.createElement('main');
  page.append(...[content].flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false).map(element));
  return page;
}
