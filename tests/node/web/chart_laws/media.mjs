// A laptop's screen and a sheet of A4, as two frames with the real style sheets. The browser decides what is in sight.
import { readChart } from '../chart_reader.mjs';

// The chart's reader replaces `fetch`.
export const sourceOf = (address) => new Promise((resolve, reject) => {
  const request = Object.assign(new XMLHttpRequest(), { onloadend: () => (request.status === 200 ? resolve(request.responseText) : reject(new Error(`${address} is missing`))) });
  request.open('GET', address);
  request.send();
});

function frameOf(width, sheet) {
  const frame = document.body.appendChild(Object.assign(document.createElement('iframe'), { width, height: 800 }));
  frame.contentDocument.head.append(Object.assign(document.createElement('style'), { textContent: sheet }));
  return frame.contentWindow;
}

const SHEETS = (await Promise.all(['style.css', 'styles/chart.css'].map((name) => sourceOf(`/node/web/${name}`)))).join('\n');
// A frame is always a screen, so paper gets the sheets with the two media exchanged.
const ON_PAPER = SHEETS.replace(/@media[^{]*/g, (query) => query.replace(/print|screen/g, (medium) => (medium === 'print' ? 'screen' : 'print')));
const FRAMES = [frameOf(1366, SHEETS), frameOf(718, ON_PAPER)];

/** Read a page on the screen and on paper. */
export const readOnBoth = (page) => FRAMES.map((frame) => {
  frame.document.body.append(page);
  const sight = readChart(page, {
    isHidden: (node) => !node.checkVisibility({ visibilityProperty: true, opacityProperty: true }) && frame.getComputedStyle(node).display !== 'contents',
    isUnfolded: (node) => frame.getComputedStyle(node, '::details-content').contentVisibility === 'visible',
  });
  page.remove();
  return sight;
});
