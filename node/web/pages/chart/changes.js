// Tells the reader of an open chart that it is out of date. Only the reader's own acts start a check, and it opens no record.
import { words } from '../../words/words.js';
import { doing, h } from '../view.js';

// Coming back to the window, or choosing a view, checks at once. Other use checks at most once in `IN_USE_MS`.
const RETURNS = ['focus', 'visibilitychange'];
const USES = ['click', 'keydown', 'pointermove', 'wheel'];
// A check makes the hospitals ask their EHRs.
const IN_USE_MS = 60_000;
/** @type {WeakMap<Element, (isReturn: boolean) => void>} The window's listener must not keep a chart that was left. */
const checks = new WeakMap();

/** @param {Event} event */
function checkShownChart({ type, target }) {
  const notice = document.getElementById('out-of-date');
  if (!notice || document.visibilityState === 'hidden') return;
  const opensView = type === 'click' && /** @type {Element} */ (target).matches('[data-view]');
  checks.get(notice)?.(opensView || RETURNS.includes(type));
}

/**
 * Return a notice that is hidden until the chart has changed, or cannot be checked.
 * @param {() => Promise<boolean>} hasChanged
 * @param {() => unknown} refresh
 * @returns {HTMLElement}
 */
export function changeNotice(hasChanged, refresh) {
  const text = h('span', {});
  const button = h('button', { onclick: doing(refresh) }, words('chart.loadAgain'));
  const notice = h('div', { class: 'card row', id: 'out-of-date', role: 'alert', hidden: true });
  let checkedMs = Date.now();
  let isChecking = false;
  checks.set(notice, async (isReturn) => {
    if (isChecking || (!isReturn && Date.now() - checkedMs < IN_USE_MS)) return;
    isChecking = true;
    try {
      notice.hidden = !(await hasChanged());
      text.textContent = words('chart.hasChanged');
    } catch (error) {
      notice.hidden = false;
      const isRefused = /** @type {{ code?: string }} */ (error).code === 'http.not_yours';
      text.textContent = words(isRefused ? 'chart.accessEnded' : 'chart.mayHaveChanged');
    }
    if (!notice.hidden && !notice.firstChild) notice.append(text, button);
    checkedMs = Date.now();
    isChecking = false;
  });
  for (const name of [...RETURNS, ...USES]) document.defaultView?.addEventListener(name, checkShownChart, { passive: true });
  return notice;
}
