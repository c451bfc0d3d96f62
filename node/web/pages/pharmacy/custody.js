// Who had a pack, from its manufacturer to this counter, as a row of steps.
import { get } from '../../js/node.js';
import { stated, words } from '../../words/words.js';
import { html, omitted, render } from '../template.js';
import { why } from './goods.js';

/**
 * @typedef {import('./goods.js').Here} Here
 * @typedef {import('./till.js').Verdict} Verdict
 * @typedef {{ member: string | null, action: string, time?: string }} Step
 * @typedef {{ manufacturer: string, ways: Step[][], more_ways: number }} Custody
 */

/**
 * @param {Here} here
 * @param {Step[]} steps
 */
const chain = ({ names }, steps) => html`
  <ol class="chain">
    ${steps.map(({ member, action, time }) => html`
      <li class=${action}>
        <strong>${member ? names.hospital(member) : words('custody.somebody')}</strong>
        <span>${words(`custody.${action}`, { day: time && stated(time) })}</span>
      </li>`)}
  </ol>`;

/**
 * Packs without serial numbers may have come by several `ways`. Only the member that has a pack knows any. An
 * `unconfirmed` serial number was noted for an implant, perhaps without a scan, so no last step is claimed for it.
 * @param {Here} here
 * @param {Verdict} found
 * @param {Custody} custody
 */
function ways(here, { serial, given, unconfirmed }, { manufacturer, ways: known, more_ways: more }) {
  if (!known.length) return chain(here, [{ member: manufacturer, action: 'manufacturer' }, { member: null, action: 'unknown' }]);
  const end = serial && given && !unconfirmed ? [{ member: here.me.member, action: 'given', time: given }] : [];
  return html`
    ${known.length > 1 ? html`<p class="soft">${words('custody.several', { count: known.length + more })}</p>` : omitted}
    ${known.map((steps) => chain(here, [...steps, ...end]))}`;
}

/**
 * Returns an element, and a function that shows a pack's custody in it. The verdict does not wait for that.
 * @param {Here} here
 */
export function custodyPart(here) {
  const place = document.createElement('div');
  /** @type {Verdict | undefined} */
  let shown;
  /** @param {Verdict | undefined} found */
  async function showOf(found) {
    if (found === shown) return;
    shown = found;
    render(omitted, place);
    if (!found?.expires || 'may_give_unverified' in found) return; // The ledger has no such pack.
    const content = await get(here.me, '/v1/counter/custody', { gtin: found.gtin, serial: found.serial, lot: found.lot })
      .then((custody) => ways(here, found, custody), (error) => html`<p>${words('custody.failed')} ${why(error)}</p>`);
    const title = words(found.serial ? 'custody.title' : 'custody.titleOfLot');
    if (found === shown) render(html`<section id="custody" class="card"><h2>${title}</h2>${content}</section>`, place);
  }
  return { place, showOf };
}
