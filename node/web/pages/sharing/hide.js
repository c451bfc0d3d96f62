// Asks what the patient wants to hide.
import { words } from '../../words/words.js';
import { actorsOf } from '../names.js';
import { linkRow, rowFace, rowList } from '../rows.js';
import { doing, h, say, summary } from '../view.js';
import { AccessList } from './access_list.js';
import { exclude } from './actions.js';
import { backToSharing } from './consequence.js';
import { hiddenBy } from './hidden.js';

const SCANS_AND_GENETICS = ['imaging', 'genetics'];

/** @param {any} here */
export async function show(here) {
  const { ownRules } = await AccessList.load(here);
  const hiddenKinds = ownRules
    .filter((rule) => rule.kind === 'exclusion' && hiddenBy(rule).length && !actorsOf(rule.provision).length)
    .flatMap(({ provision }) => provision.categories);
  const hideScans = doing(async () => {
    say(words('app.signing'));
    await exclude(here, { categories: SCANS_AND_GENETICS });
    await here.go('allowed');
    say(words('stays.closed'));
  });
  const scans = SCANS_AND_GENETICS.every((kind) => hiddenKinds.includes(kind))
    ? h('p', {}, words('stays.closed'))
    : [h('p', {}, words('stays.closeHint')), h('button', { class: 'grave', onclick: hideScans }, words('stays.closeSure'))];
  return [backToSharing(), h('h1', {}, words('hide.what')), rowList([
    linkRow({ href: '#private', id: 'to-private' }, { title: words('hide.topic'), note: words('hide.topicHint') }),
    here.offers('records') && linkRow({ href: '#records/summary' }, { title: words('hide.record'), note: words('hide.recordHint') }),
    h('div', { id: 'hide-scans' }, summary(rowFace({ title: words('stays.close') }), h('div', { class: 'consequence' }, scans))),
  ])];
}
