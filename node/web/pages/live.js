// A part of a page about the present. It updates itself, and knows its age.
import { render } from './template.js';

const TICK_MS = 1000;

/**
 * @template Data
 * @typedef {object} Reading
 * @property {Data} data the last answer that came
 * @property {number} ageS how long ago it came. This also grows while a request hangs
 * @property {unknown} error why the last request failed, or null
 */

/**
 * Load data again and again, and draw it each second. Nothing is asked while the tab is hidden, or after the part has left
 * the page. If the first request fails, so does this function.
 * @template Data
 * @param {(last?: Data) => Promise<Data>} load
 * @param {(reading: Reading<Data>) => unknown} view
 */
export async function live(load, view, everyMs = 2000) {
  const place = document.createElement('div');
  let data = await load();
  /** @type {unknown} */
  let error = null;
  let [answeredAt, askedAt, isAsking] = [Date.now(), Date.now(), false];
  const draw = () => render(view({ data, error, ageS: Math.max(0, Math.floor((Date.now() - answeredAt) / 1000)) }), place);

  async function ask() {
    [askedAt, isAsking] = [Date.now(), true];
    try {
      [data, error, answeredAt] = [await load(data), null, Date.now()];
    } catch (failure) {
      error = failure;
    }
    isAsking = false;
    draw();
  }

  // The page that contains this part may still wait for something else, or may never be shown.
  let ticksUntilShown = 120;
  const timer = setInterval(() => {
    // Once it has been shown, the first tick after it has left the page ends the timer.
    ticksUntilShown = place.isConnected ? 0 : ticksUntilShown - 1;
    if (ticksUntilShown < 0) clearInterval(timer);
    if (!place.isConnected || document.hidden) return;
    if (!isAsking && Math.abs(Date.now() - askedAt) > everyMs - TICK_MS / 2) ask();
    draw();
  }, TICK_MS);
  draw();
  return place;
}
