// An opened block or hidden record, and how to make and end a block.
import { LETTERS, parseDid, rawId } from '../../js/bytes.js';
import { endExclusion } from '../../js/ledger.js';
import { get } from '../../js/node.js';
import { listed, words } from '../../words/words.js';
import { actorsOf, isToRead } from '../names.js';
import { named, whose } from '../provisions.js';
import { factList, smallPrint } from '../rows.js';
import { doing, h, say } from '../view.js';
import { exclude } from './actions.js';
import { consequence } from './consequence.js';
import { hiddenBy } from './hidden.js';
import { kindOf, nameOf } from './recipients.js';
import { originOf, ruleLines, untilOf } from './sentences.js';

/**
 * @typedef {import('../../js/account.js').Rule} Rule
 * @typedef {import('./access_list.js').AccessList} AccessList
 */

/** @type {(here: any, exclusion: Rule) => string} */
export const exclusionTitle = (here, exclusion) => hiddenBy(exclusion).join(', ') || listed(named(here, exclusion.provision))
  || words(String(exclusion.provision.purposes) === 'HRESCH' ? 'page.research' : 'hidden.allStaff');

/**
 * @param {any} here
 * @param {AccessList} list
 * @param {Rule} exclusion
 */
export function exclusionPart(here, list, exclusion) {
  const { consent, provision, emergency } = exclusion;
  const isHiding = hiddenBy(exclusion).length > 0;
  const verb = isHiding ? 'unhide' : 'unblock';
  const isForAll = !actorsOf(provision).length;
  async function end() {
    await endExclusion(here.me, here.network, rawId(LETTERS.exclusion, consent));
    await here.go('allowed');
    say(words(`ended.${verb}`));
  }
  const hiddenFrom = isForAll ? words('hidden.staff') : listed(named(here, provision));
  return h('article', { class: 'exclusion', 'data-consent': consent },
    factList([
      [words('about.hiddenFrom'), isHiding && [hiddenFrom, provision.records.length > 0 && smallPrint(words('hidden.repeats')), originOf(here, list, exclusion)]],
      [words('about.blocked'), !isHiding && ruleLines(here, list, exclusion)],
      [words('about.until'), isHiding && untilOf(exclusion)],
      [words('about.limits'), isToRead(provision) && [
        words(emergency ? 'allowed.evenThen' : 'allowed.butThen'),
        isForAll && list.readingDelegates.map((did) => words('hidden.notFrom', { who: nameOf(here, did) })),
        smallPrint(words('others.ownSystems')),
      ]],
    ]),
    provision.records.length > 0 && here.offers('records') && titlesButton(here, exclusion),
    consequence(verb, [words(`then.${verb}`)], end));
}

/**
 * @param {any} here
 * @param {Rule} exclusion
 */
function titlesButton(here, { provision, charts: [chart] }) {
  async function showTitles() {
    const { recordTitles } = await import('../record_titles.js');
    const records = await Promise.all(provision.records.map((/** @type {string} */ id) => get(here.me, `/v1/records/${id}`)));
    place.replaceChildren(recordTitles(here, records.map((record) => ({ ...record, chart }))));
    place.focus();
  }
  const place = h('div', { class: 'consequence titles', tabindex: '-1' },
    h('button', { onclick: doing(showTitles) }, words('hidden.showTitles', { count: provision.records.length })),
    h('p', {}, words('activity.ownRead')));
  return place;
}

/**
 * @param {any} here
 * @param {string} recipient a person or a hospital
 */
export function blockPart(here, recipient) {
  const isPerson = kindOf(recipient) === 'person';
  async function block() {
    await exclude(here, isPerson ? { practitioners: [parseDid(recipient)] } : { members: [recipient] });
    await here.show();
    say(words('stop.excluded'));
  }
  return consequence('block', [
    words(isPerson ? 'then.blockPerson' : 'then.blockHospital'),
    !isPerson && h('strong', {}, words('then.mayHarm')),
    here.patient !== here.me.did && whose(here, here.patient),
  ], block);
}
