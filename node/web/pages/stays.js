// What a stay or a visit opens without a consent, and the patient's ways to close or open more.
import { LETTERS, parseDid, rawId, unhex } from '../js/bytes.js';
import { byName } from '../js/calls.js';
import { commit, endExclusion, provision as provisionOf } from '../js/ledger.js';
import { unpack } from '../js/msgpack.js';
import { getAll } from '../js/node.js';
import { listed, words } from '../words/words.js';
import { actorsOf, isStanding, isToRead, isUnlimited, namedKinds } from './names.js';
import { labelWords, named, terms } from './provisions.js';
import { doing, h, say, sure } from './view.js';

/** @typedef {{ consent: string, provision: any, lifted_by: string | null }} StandingException */

const UNUSUAL = ['imaging', 'genetics'];

/** @type {(here: any, provision: unknown) => Promise<unknown>} */
const exclude = ({ me, network, patient }, provision) =>
  commit(me, network, 'consent.exclude', { provision, emergency: false, patient: patient === me.did ? null : parseDid(patient), dated: null });

/**
 * Whether an exclusion closes all images and genetic results: to a hospital, or without one to everybody.
 * @param {any[]} consents
 * @param {string} [member]
 */
export function areImagesClosed(consents, member) {
  return consents.filter((each) => each.kind === 'exclusion' && isStanding(each) && each.status !== 'pending' && isToRead(each.provision))
    .some(({ provision }) => (!actorsOf(provision).length || provision.members.includes(member))
      && isUnlimited({ ...provision, actions: [], categories: [] })
      && (!provision.categories.length || UNUSUAL.every((category) => provision.categories.includes(category))));
}

/**
 * The rule for stays, with the exceptions of consents that bind them.
 * @param {any} here
 * @param {any[]} consents
 * @param {StandingException[]} exceptions
 */
export function staysSection(here, consents, exceptions) {
  const close = doing(async () => {
    say(words('app.signing'));
    await exclude(here, provisionOf({ effect: 'deny', categories: UNUSUAL }));
    await here.show();
    say(words('stays.closed'));
  });
  const offer = [h('p', { class: 'soft' }, words('stays.closeHint')), sure('close-images', words('stays.close'), words('stays.closeSure'), close)];
  return h('section', { class: 'stack part', id: 'stays' }, h('h2', {}, words('stays.title')),
    h('div', { class: 'card stack' }, h('p', {}, words('stays.rule')), areImagesClosed(consents) ? h('p', {}, words('stays.closed')) : offer),
    exceptions.map((each, place) => exceptionCard(here, each, place)));
}

/**
 * @param {any} here
 * @param {StandingException} exception
 * @param {number} place
 */
function exceptionCard(here, { consent, provision, lifted_by: liftedBy }, place) {
  const people = named(here, provision);
  const who = people.length ? listed(people) : words('who.anybody');
  const isEverything = isUnlimited({ ...provision, actions: [], purposes: [] });
  const lift = doing(async () => {
    say(words('app.signing'));
    await liftException(here, provision, liftedBy ?? '');
    await here.show();
    say(words('stays.lifted'));
  });
  return h('article', { class: 'card stack', 'data-exception': consent },
    h('div', { class: 'tight' }, h('p', {}, h('strong', {}, words(isEverything ? 'stays.exceptedAll' : 'stays.excepted')), ' ', words('stays.appliesTo', { who })),
      provision.categories.length > 0 && h('p', {}, words('terms.kinds', { what: namedKinds(provision.categories) })),
      provision.records.length > 0 && h('p', {}, words('count.record', { count: provision.records.length })),
      provision.tags.length > 0 && [h('p', {}, words('stays.topics', { topics: labelWords(provision.labels) })), h('p', { class: 'soft' }, words('stays.alsoHidden'))],
      terms(here, { kind: 'exclusion', provision: { ...provision, purposes: [], categories: [], tags: [] } }),
      h('p', { class: 'soft' }, words(liftedBy ? 'stays.becauseEnded' : 'stays.because'))),
    liftedBy && sure(`lift-${place}`, words('stays.lift'), words('stays.liftSure'), lift));
}

/**
 * Make the exclusion that says the same, and end it. If this stops halfway, the page shows that exclusion.
 * @param {any} here
 * @param {any} shown
 * @param {string} liftedBy
 */
async function liftException(here, shown, liftedBy) {
  const { me, network, patient } = here;
  await exclude(here, byName('Provision', unpack(unhex(liftedBy))));
  const rules = /** @type {any[]} */ (await getAll(me, '/v1/consents', { patient }, 'consents', 'before'));
  const made = rules.find((each) => each.kind === 'exclusion' && isStanding(each) && JSON.stringify(each.provision) === JSON.stringify(shown));
  await endExclusion(me, network, rawId(LETTERS.exclusion, made.consent));
}
