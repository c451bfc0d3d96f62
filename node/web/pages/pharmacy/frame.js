// What the pharmacy's pages share: their tabs, and a list that keeps itself up to date.
import { get, post } from '../../js/node.js';
import { words } from '../../words/words.js';
import { live } from '../live.js';
import { html, omitted, render } from '../template.js';
import { doing, say } from '../view.js';
import { why } from './goods.js';

const PAGES = ['counter', 'stock', 'receiving', 'recalls'];
const EVERY_S = 10;

/**
 * @param {string} shown
 * @param {unknown} content
 */
export const framed = (shown, content) => html`
  <div class="pharmacy">
    <header>
      <h1>${words(`page.${shown}`)}</h1>
      ${PAGES.includes(shown) ? html`<nav aria-label=${words('goods.pages')}>
        ${PAGES.map((page) => html`<a href="#${page}" aria-current=${page === shown ? 'page' : omitted}>${words(`page.${page}`)}</a>`)}
      </nav>` : omitted}
    </header>
    ${content}
  </div>`;

/**
 * A button's handler that shows why it failed.
 * @param {(control: any) => Promise<void>} act
 */
export const trying = (act) => doing((/** @type {any} */ control) => act(control).catch((error) => say(why(error), true)));

/**
 * @template Data
 * @typedef {object} Feed
 * @property {HTMLElement} place
 * @property {() => Promise<void>} reload
 * @property {(path: string, body: object) => Promise<void>} change posts to a route that answers with the new data
 */

/**
 * Show the answer of a route, and ask again every few seconds. `prepare` gets each answer that differs, before it is drawn.
 * @template Data
 * @param {import('./goods.js').Here} here
 * @param {string} path
 * @param {(data: Data, feed: Feed<Data>) => unknown} view
 * @param {(data: Data) => Promise<unknown>} prepare
 * @returns {Promise<Feed<Data>>}
 */
export async function feedOf(here, path, view, prepare = async () => null) {
  const [place, list] = [document.createElement('div'), document.createElement('div')];
  // `drawn` is the JSON of the answer on the page. `changes` counts the posts, so that an older answer is not drawn.
  let [drawn, changes] = ['', 0];
  /** @param {Data} data */
  async function draw(data) {
    const [text, before] = [JSON.stringify(data), changes];
    if (text === drawn) return;
    render(view(data, feed), list); // A recall must not wait for names.
    await prepare(data);
    if (before !== changes) return;
    drawn = text;
    render(view(data, feed), list);
  }
  /** @type {Feed<Data>} */
  const feed = {
    place,
    async reload() {
      const before = changes;
      const data = await get(here.me, path);
      if (before === changes) await draw(data); // Otherwise it may be older than the answer to a change.
    },
    async change(route, body) {
      const data = await post(here.me, route, body);
      [drawn, changes] = ['', changes + 1];
      await draw(data);
    },
  };
  const age = await live(feed.reload, ({ error, ageS }) => (error || ageS > 3 * EVERY_S
    ? html`<p id="not-updated" class="card alarm">${words('goods.notUpdated', { count: ageS })} ${error ? why(error) : ''}</p>`
    : omitted), EVERY_S * 1000);
  place.append(age, list);
  return feed;
}
