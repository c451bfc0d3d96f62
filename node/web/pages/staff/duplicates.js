// Staff who may appear twice. The privacy officer says who is one person, so that patients' blocks follow them.
//
// Each key and each login has a DID of its own. `unnamed` counts the DIDs that could not be compared. `can_link` is
// false before protocol version 8.
import { get, post } from '../../js/node.js';
import { hasWords, number, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { doing, say } from '../view.js';
import { named } from './case_words.js';
import { table } from './table.js';

/**
 * @typedef {{ did: string, member: string, name: string | null, role: string, status: string, is_login: boolean }} StaffDid
 * @typedef {{ newer: StaffDid, older: StaffDid, reasons: string[] }} Pair
 * @typedef {{ pairs: Pair[], linked: { dids: StaffDid[] }[], unnamed: number, can_link: boolean }} Duplicates
 */

/**
 * @param {any} here
 * @returns {Promise<Duplicates>}
 */
export const loadDuplicates = ({ me }) => get(me, '/v1/staff/duplicates');

/** @param {any} here */
export async function show(here) {
  const { pairs, linked, unnamed, can_link: canLink } = await loadDuplicates(here);
  const titles = ['newer', 'older', 'why', 'decision'].map((title) => words(`duplicates.${title}`));
  return html`<div class="officer stack">
    <h1>${words('page.duplicates')}</h1>
    <p>${words('duplicates.lead')}</p>
    ${pairs.length && !canLink ? html`<p class="card alarm" id="too-old">${words('duplicates.tooOld')}</p>` : omitted}
    <div id="pairs">${pairs.length ? table(titles, pairs.map((pair) => pairRow(here, pair, canLink)))
    : html`<p class="none">${words('duplicates.none')}</p>`}</div>
    ${unnamed ? html`<p class="soft">${words('duplicates.unnamed', { count: unnamed })}</p>` : omitted}
    ${linked.length ? html`<details id="linked"><summary>${words('duplicates.linked', { count: number(linked.length) })}</summary>
      ${linkedTable(here, linked)}</details>` : omitted}
  </div>`;
}

/**
 * @param {any} here
 * @param {StaffDid} each
 */
function didCell({ me, names }, { did, member, name, role, status, is_login: isLogin }) {
  const facts = [
    hasWords(`role.${role}`) ? words(`role.${role}`, { count: 1 }) : role,
    member !== me.member && names.hospital(member),
    words(isLogin ? 'duplicates.login' : 'duplicates.key', { end: did.slice(-6) }),
    status === 'revoked' && words('duplicates.revoked'),
  ];
  return named(name ?? words('duplicates.noName'), facts.filter(Boolean).join(' · '));
}

/**
 * @param {any} here
 * @param {'link' | 'separate'} act
 * @param {{ dids: string[], others?: string[] }} asked
 */
const deciding = (here, act, asked) => doing(async () => {
  await post(here.me, `/v1/staff/${act}`, asked);
  await here.show();
  say(words(`duplicates.done.${act}`));
});

/**
 * @param {any} here
 * @param {Pair} pair
 * @param {boolean} canLink
 */
function pairRow(here, { newer, older, reasons }, canLink) {
  const link = deciding(here, 'link', { dids: [newer.did, older.did] });
  const separate = deciding(here, 'separate', { dids: [newer.did], others: [older.did] });
  return {
    data: { newer: newer.did },
    cells: [
      didCell(here, newer), didCell(here, older), reasons.map((reason) => words(`duplicates.reason.${reason}`)).join(', '),
      html`<span class="row">${canLink ? html`<button class="plain" @click=${link}>${words('duplicates.same')}</button>` : omitted}
        <button class="plain" @click=${separate}>${words('duplicates.different')}</button></span>`,
    ],
  };
}

/**
 * One row for each DID, so that the officer can take the wrong one out of three.
 * @param {any} here
 * @param {{ dids: StaffDid[] }[]} linked
 */
function linkedTable(here, linked) {
  const rows = linked.flatMap(({ dids }) => (dids.length > 2 ? dids : dids.slice(0, 1)).map((each) => ({
    cells: [
      didCell(here, each), dids.filter((other) => other !== each).map((other) => html`<div>${didCell(here, other)}</div>`),
      html`<button class="plain" @click=${deciding(here, 'separate', { dids: [each.did] })}>${words('duplicates.unlink')}</button>`,
    ],
  })));
  return table(['table.who', 'duplicates.linkedTo', 'duplicates.decision'].map((title) => words(title)), rows);
}
