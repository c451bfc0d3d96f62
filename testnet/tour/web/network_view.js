// The map and the newest blocks of the network's page, from the first hospital's node.
import { getOpen, pause } from '../../../node/web/js/node.js';
import { Names } from '../../../node/web/pages/names.js';
import { overview } from '../../../node/web/pages/network/overview.js';
import { html, render } from '../../../node/web/pages/template.js';
import { words } from '../../../node/web/words/words.js';

const AGAIN_S = 2;

/** @param {string} path The tour's server lists all hospitals' transactions for this one query. */
const source = async (path) => (await getOpen(path === '/v1/blocks' ? '/v1/blocks?limit=5' : path)).json();

/**
 * Fill an element with the overview, as soon as the node answers. From then on the overview reports failures itself.
 * @param {HTMLElement} place
 */
export async function showNetwork(place) {
  for (;;) {
    try {
      const names = new Names(null, (await source('/v1/hospitals')).hospitals);
      render(await overview({ source, names, isOperator: true, addressOf: (height) => `/staff.html#block/${height}` }), place);
      return;
    } catch (error) {
      render(html`<div class="card"><p>${words('tour.noMap')}</p><p class="soft" lang="en">${error instanceof Error ? error.message : String(error)}</p></div>`, place);
      await pause(AGAIN_S);
    }
  }
}
