// Parts of the patient's pages that unfold.
import { rowFace } from '../rows.js';
import { html, render } from '../template.js';
import { icon } from '../view.js';

/**
 * Something to unfold, whose content is made when it is needed.
 * @param {unknown} title
 * @param {() => unknown} content
 */
export function unfolding(title, content, isOpen = false) {
  const details = document.createElement('details');
  /** @param {unknown} inside */
  const draw = (inside) => render(html`<summary>${title}</summary>${inside}`, details);
  let isFilled = isOpen;
  details.open = isOpen;
  draw(isOpen ? content() : null);
  details.addEventListener('toggle', () => {
    if (!isFilled) draw(content());
    isFilled = true;
  });
  return details;
}

/**
 * A row that opens in place, because leaving the page would drop its checked proof.
 * @param {import('../rows.js').Row} row
 * @param {() => unknown} content
 */
export const unfoldingRow = (row, content, isOpen = false) => unfolding(rowFace(row), () => html`<div class="tight">${content()}</div>`, isOpen);

/**
 * The result of a check that has not failed, as one line that unfolds.
 * @param {{ id: string, title: string, hasPassed: boolean, isOpen?: boolean }} line
 * @param {unknown} content
 */
export const checkLine = ({ id, title, hasPassed, isOpen = false }, content) => html`
  <details class="check ${hasPassed ? 'passed' : ''}" id=${id} ?open=${isOpen}>
    <summary>${icon(hasPassed ? 'check' : 'info')}<span>${title}</span></summary>
    <div class="tight">${content}</div>
  </details>`;
