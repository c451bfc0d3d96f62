// Which other hospitals keep a copy of a patient's records, and the way to take the copies back.
import { Account } from '../js/account.js';
import { LETTERS, rawId, typedId } from '../js/bytes.js';
import { callOf, commit } from '../js/ledger.js';
import { get } from '../js/node.js';
import { left } from '../js/outbox.js';
import { restrict } from '../js/restrictions.js';
import { words, wordsWith } from '../words/words.js';
import { counted } from './names.js';
import { doing, h, lead, nothing, say, sure } from './view.js';

const TAKE_BACK = 'record.take_back';

/** The records of which each hospital has a copy, in all versions, by hospital. */
export function copiesOf(records) {
  const copies = new Map();
  for (const record of records.filter(({ erasure }) => !erasure)) {
    for (const member of record.holders.filter((holder) => holder !== (record.present_custodian ?? record.custodian))) {
      if (!copies.has(member)) copies.set(member, []);
      copies.get(member).push(record);
    }
  }
  return copies;
}

export async function show(here) {
  const account = await Account.load(here);
  const [records, { protocol }] = await Promise.all([account.list('records'), get(here.me, '/v1/status')]);
  const cards = [...copiesOf(records)].map(([member, copies]) => card(here, member, copies, protocol.version >= 3));
  return [
    h('h1', {}, words('page.copies')), lead(words('copies.lead')),
    h('div', { class: 'stack' }, cards.length ? cards : nothing(words('copies.none'))),
  ];
}

/** All calls go into the outbox at once, so that a closed page loses none. One refusal must not hide the others' result. */
async function takeBackAll({ me, network }, member, copies) {
  const ends = await Promise.allSettled(copies.map(({ record }) => commit(me, network, TAKE_BACK, { record: rawId(LETTERS.record, record), member })));
  const failed = ends.find(({ status }) => status === 'rejected');
  if (failed) throw failed.reason;
}

/** Take back the copies that the page did not know. */
export async function takeBackListed(here, { member }, untilMs) {
  const copies = copiesOf(await (await Account.load(here)).list('records')).get(member) ?? [];
  const kept = copies.filter((copy) => !copy.taken_back.includes(member));
  const earlier = kept.filter(({ time }) => !(Date.parse(time) > untilMs));
  await takeBackAll(here, member, earlier);
  return earlier.length < kept.length;
}

function card(here, member, copies, canTakeBack) {
  const { me, names } = here;
  const hospital = names.hospital(member);
  const signed = new Set(left(me).map(callOf).filter(({ method, args }) => method === TAKE_BACK && args.member === member)
    .map(({ args }) => typedId(LETTERS.record, args.record)));
  const taken = copies.filter((copy) => copy.taken_back.includes(member));
  const kept = copies.filter((copy) => !copy.taken_back.includes(member));
  const unsigned = kept.filter(({ record }) => !signed.has(record));
  const takeBack = doing(async () => {
    say(words('app.signing'));
    const wish = { kind: 'copies', of: member, subject: { member } };
    const isFinished = await restrict(here, wish, () => takeBackAll(here, member, unsigned), takeBackListed).finally(() => here.show());
    say(isFinished ? words('copies.done', { hospital }) : words('unfinished.said'), !isFinished);
  });
  const said = (key, some) => some.length > 0 && h('p', {}, wordsWith(key, { hospital: h('strong', {}, hospital), what: counted(some) }));
  const mayTakeBack = canTakeBack && here.offers('allowed') && unsigned.length > 0;
  return h('article', { class: 'card stack', 'data-holder': member },
    said('copies.has', kept), said('copies.taken', taken),
    unsigned.length < kept.length && h('p', { class: 'taken-back' }, h('strong', {}, words('allowed.notYet'))),
    !canTakeBack && h('p', { class: 'soft' }, words('copies.notYet')),
    mayTakeBack && [
      h('p', { class: 'soft' }, words('copies.again'), ' ', h('a', { href: '#allowed' }, words('page.allowed'))),
      sure(`take-back-${member}`, words('copies.takeBack'), words('copies.ask', { hospital }), words('copies.sure'), takeBack),
    ]);
}
