// The map of the members, as one node sees them. A node knows only its own connections, so only those are drawn.
import { locale, number, time, words } from '../../words/words.js';
import { html, omitted, svg } from '../template.js';
import { ringOf } from './members.js';

/** @typedef {import('./members.js').Member} Member */
/** @typedef {{ hospital(member: string): string, hospitals(members: string[]): string }} HospitalNames */

// More members than this do not fit on a ring. They get tiles, and so do more than four on a phone.
const RING_MAX = 6;
const SMALL_RING_MAX = 4;
const SIGNS = { well: '✓', behind: '!', abstains: '!', silent: '✕', unknown: '?' };

/**
 * A time of today with its seconds, or another with its date.
 * @param {string | number} moment
 */
export function clock(moment) {
  const date = new Date(moment);
  return date.toDateString() === new Date().toDateString() ? date.toLocaleTimeString(locale()).replace(' ', '\u00a0') : time(moment);
}

/** @param {Member} member */
function stateWords({ state, height, since }) {
  if (state === 'silent' && since) return words('map.silentSince', { time: clock(since) });
  if (state === 'well' && height === null) return words('network.connected');
  return words(`map.state.${state}`, { height: number(height ?? 0) });
}

/**
 * @param {Member} member
 * @param {{ x: number, y: number }} place
 * @param {HospitalNames} names
 */
function tile(member, { x, y }, names) {
  const notes = [member.isOwn && words('map.own'), member.isObserver && words('map.observer'),
    member.via && words('map.via', { hospital: names.hospital(member.via) })].filter(Boolean);
  return html`<li data-member=${member.name} data-state=${member.state} .style=${`--x: ${x}%; --y: ${y}%`}>
    <strong>${names.hospital(member.name)}</strong>
    <span class="net-state"><span aria-hidden="true">${SIGNS[member.state]}</span> ${stateWords(member)}</span>
    ${notes.length ? html`<small>${notes.join(' · ')}</small>` : omitted}
    ${member.leads ? html`<span class="net-leads">${words('map.leads')}</span>` : omitted}
  </li>`;
}

/**
 * @param {Member[]} members the node's own first
 * @param {HospitalNames} names
 */
export function memberMap(members, names) {
  const places = ringOf(members.length);
  const lines = members.slice(1).map(({ via, state }, i) => {
    const [from, to] = [places[Math.max(0, members.findIndex(({ name }) => name === via))], places[i + 1]];
    return svg`<line data-state=${state} x1="${from.x}%" y1="${from.y}%" x2="${to.x}%" y2="${to.y}%"></line>`;
  });
  const form = members.length > RING_MAX ? 'tiles' : members.length > SMALL_RING_MAX ? 'ring' : 'small-ring';
  return html`<div class="net-map" data-form=${form} data-count=${members.length}><div>
    <svg aria-hidden="true">${lines}</svg>
    <ul>${members.map((member, i) => tile(member, places[i], names))}</ul>
  </div></div>`;
}
