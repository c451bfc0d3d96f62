// The emergencies that have a verdict: those that were none, and those whose verdict this hospital can still make stricter.
import { get } from '../../js/node.js';
import { day, time, words } from '../../words/words.js';
import { h, nothing, part } from '../view.js';

// A protocol version.
const STRICTER_VERDICT_SINCE = 7;

/**
 * Whether the network lets "unjustified" replace "justified".
 * @param {any} me
 */
export const allowsSecondVerdict = async (me) => (await get(me, '/v1/status')).protocol.version >= STRICTER_VERDICT_SINCE;

/** @type {(me: any, emergency: { may_overrule?: string[] }) => boolean} */
export const mayOverrule = (me, { may_overrule: members = [] }) => members.includes(me.member);

/**
 * List them, the newest first, a page at a time.
 * @param {any} here
 * @param {string} before The `next` of the previous page; empty for the first one.
 * @param {(emergency: any) => unknown} describe
 */
export async function judgedList({ me, names }, before, describe) {
  /** @type {{ cases: any[], next: number | null }} */
  const { cases, next } = await get(me, '/v1/cases', { member: me.member, before: before || null });
  const ours = cases.filter((each) => mayOverrule(me, each) || each.status === 'unjustified');
  names.learn(ours);
  await names.lookPatients(ours.map(({ patient }) => patient), me);
  const unjustified = ours.filter(({ status }) => status === 'unjustified').map((each) => h('li', {},
    h('span', {}, describe(each)),
    h('span', { class: 'soft' }, time(each.time), ' · ', words('judge.decidedBy', { hospital: names.hospital(each.reviewer), day: day(each.reviewed) }))));
  const rows = ours.filter((each) => mayOverrule(me, each)).map((each) => h('li', {},
    h('span', {}, describe(each)),
    h('span', { class: 'soft' }, time(each.time), ' · ', h('a', { href: `#judge/${each.case}` }, words('judge.again')))));
  return [
    unjustified.length > 0 && [part(words('judge.foundUnjustified')), h('ul', { class: 'card lines', id: 'unjustified' }, unjustified)],
    part(words('judge.foundJustified')),
    rows.length ? h('ul', { class: 'card lines', id: 'justified' }, rows) : nothing(words('judge.noneJustified')),
    next !== null && h('p', {}, h('a', { href: `#judge/${next}` }, words('judge.older'))),
  ];
}
