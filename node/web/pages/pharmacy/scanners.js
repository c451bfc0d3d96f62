// The camera as a scanner, and the code that sets up a scanner which works as a keyboard.
import { EVERY_SIGN } from '../../js/wedge.js';
import { words } from '../../words/words.js';
import { codeImage } from '../codes.js';
import { html } from '../template.js';
import { h } from '../view.js';
import { trying } from './frame.js';

/** @param {(text: string) => void} found */
export function camera(found) {
  const video = h('video', { id: 'camera', playsinline: true, 'aria-hidden': 'true', hidden: true });
  /** @type {(() => void) | null} */
  let stop = null;
  const toggle = trying(async (button) => {
    stop?.();
    stop = stop ? null : await (await import('../camera.js')).watch(video, found);
    video.hidden = !stop;
    button.setAttribute('aria-pressed', String(Boolean(stop)));
  });
  return { video, button: html`<button id="look" aria-pressed="false" @click=${toggle}>${words('counter.camera')}</button>` };
}

export const scannerSetup = async () => html`
  <details id="setup">
    <summary>${words('counter.setUp')}</summary>
    <p class="lead">${words('counter.setUpHint')}</p>
    ${await codeImage(EVERY_SIGN, words('counter.setUp'))}
  </details>`;
