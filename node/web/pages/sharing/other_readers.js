// Who can read without being listed under Sharing, and the exceptions of consents that bind a stay.
//
// If the network has voted for it (`isTreatmentGround`), a hospital reads without a consent while it treats the
// patient. A standing exception is what one of her consents left out. It binds such a treatment too, even after that
// consent has ended. `lifted_by` has its provision as hexadecimal bytes. It is null while the consent lasts, and the
// exception cannot be lifted then. The ledger takes an equal exclusion that has ended as her word to lift it.
import { LETTERS, rawId, unhex } from '../../js/bytes.js';
import { byName } from '../../js/calls.js';
import { endExclusion } from '../../js/ledger.js';
import { unpack } from '../../js/msgpack.js';
import { getAll } from '../../js/node.js';
import { listed, words } from '../../words/words.js';
import { isStanding, isUnlimited, namedKinds } from '../names.js';
import { labelWords, named, terms } from '../provisions.js';
import { factList } from '../rows.js';
import { doing, h, say, sure } from '../view.js';
import { AccessList } from './access_list.js';
import { exclude } from './actions.js';
import { backToSharing } from './consequence.js';

/** @typedef {{ consent: string, provision: any, lifted_by: string | null }} StandingException */

/** @param {any} here */
export async function show(here) {
  const { isTreatmentGround, standingExceptions } = await AccessList.load(here);
  return [
    backToSharing(),
    h('h1', {}, words('page.other-readers')),
    factList([
      [words('about.emergency'), words('others.emergency')],
      [words('about.stay'), isTreatmentGround && words('stays.rule')],
      [words('about.ownSystems'), words('others.ownSystems')],
    ]),
    isTreatmentGround && h('div', { class: 'stack apart' }, standingExceptions.map((exception, place) => exceptionCard(here, exception, place))),
  ];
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
    liftedBy && sure(`lift-${place}`, words('stays.lift'), words('stays.liftAsk', { who }), words('stays.liftSure'), lift));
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
