// Templates, with lit-html. A value goes in as text or as an element, never as HTML.
import { render } from '../vendor/lit-html/lit-html.js';

export { html, nothing as omitted, render, svg } from '../vendor/lit-html/lit-html.js';

/** @typedef {import('../vendor/lit-html/lit-html.js').TemplateResult} Template */

/**
 * A template as nodes that can be appended. Anything else is returned as it is.
 * @template T
 * @param {T | Template} content
 * @returns {T | DocumentFragment}
 */
export function element(content) {
  if (typeof content !== 'object' || content === null || !('_$litType$' in content)) return /** @type {T} */ (content);
  const fragment = document.createDocumentFragment();
  render(content, fragment);
  return fragment;
}

/**
 * A part of a page that its reader changes, such as a list with a filter. `view` gets the state, and a function that
 * changes it. Only what differs is drawn again, so the focus and open folds stay.
 * @template {object} State
 * @param {State} state
 * @param {(state: State, update: (changes: Partial<State>) => void) => unknown} view
 */
export function stateful(state, view) {
  const place = document.createElement('div');
  /** @param {Partial<State>} changes */
  function update(changes) {
    state = { ...state, ...changes };
    render(view(state, update), place);
  }
  update({});
  return place;
}
