// Who acts for me.
import { parseDid } from '../js/bytes.js';
import { commit } from '../js/ledger.js';
import { get, nowS } from '../js/node.js';
import { words, wordsWith } from '../words/words.js';
import { may } from './acting.js';
import { codeField } from './codes.js';
import { naming } from './naming.js';
import { exclude } from './private.js';
import { TOPICS } from './topics.js';
import { choice, doing, h, lead, nothing, say, several, summary, sure } from './view.js';

const SCOPES = ['read', 'consent', 'care-team'];
const DAY_S = 86_400;
const SPANS = [['letIn.quarter', 90], ['letIn.year', 365], ['helpers.long', 3650]];

export async function show(here) {
  const { me, names } = here;
  const { delegates } = await get(me, `/v1/people/${me.did}`);
  await names.look(delegates.map(({ delegate }) => delegate));
  return [
    h('h1', {}, words('page.helpers')), lead(words('helpers.lead')),
    h('div', { class: 'stack' }, delegates.length ? delegates.map((each) => card(here, each)) : nothing(words('helpers.none')),
      summary(words('helpers.add'), adding(here))),
  ];
}

function card(here, each) {
  const { me, network, names } = here;
  const end = doing(async () => {
    say(words('app.signing'));
    await commit(me, network, 'identity.end_delegation', { patient: parseDid(me.did), delegate: parseDid(each.delegate) });
    await here.show();
    say(each.attested_by?.length ? `${words('helpers.ended')} ${words('helpers.onlyHere')}` : words('helpers.ended'));
  });
  return h('article', { class: 'card stack', 'data-delegate': each.delegate },
    h('div', { class: 'tight' }, h('p', {}, wordsWith('helpers.acts', { who: h('strong', {}, names.person(each.delegate).name) })),
      h('p', { class: 'soft' }, may(each.scopes.map((scope) => words(`scope.${scope}`)), each.until)),
      each.attested_by.length > 0 && h('p', { class: 'soft' }, words('helpers.guardian', { hospitals: names.hospitals(each.attested_by) }))),
    sure(`end-${each.delegate.slice(-6)}`, words('allowed.takeBack'), words('allowed.sure'), end),
    each.scopes.includes('read') && summary(words('helpers.hide'), hiding(here, each.delegate)),
    names.isUnnamed(each.delegate) && naming(here, each.delegate));
}

function hiding(here, delegate) {
  const hide = doing(async ({ elements: { topic } }) => {
    say(words('app.signing'));
    const notes = await exclude(here, TOPICS.find(({ name }) => name === topic.value), false, [delegate]);
    say([words('helpers.hidden', { topic: words(`topic.${topic.value}`) }), ...notes].join(' '), notes.length > 0);
  });
  return h('form', { class: 'stack hide-topic', onsubmit: hide },
    h('label', { class: 'field' }, words('helpers.topic'),
      h('select', { name: 'topic' }, TOPICS.map(({ name }) => h('option', { value: name }, words(`topic.${name}`))))),
    h('p', { class: 'soft' }, words('helpers.hideLimits')), h('button', { class: 'main' }, words('helpers.hideNow')));
}

function adding(here) {
  const { me, network } = here;
  const sign = doing(async (form) => {
    const chosen = new FormData(form);
    const scopes = chosen.getAll('scopes');
    say(words('app.signing'));
    const until = nowS() + Number(chosen.get('days')) * DAY_S;
    await commit(me, network, 'identity.delegate', { delegate: parseDid(chosen.get('code').trim()), scopes, until_s: until });
    await here.show();
    say(words('helpers.added'));
  });
  return h('form', { class: 'stack', id: 'delegate', onsubmit: sign },
    codeField('code', words('helpers.code'), { hint: words('helpers.codeHint') }),
    h('fieldset', {}, h('legend', {}, words('helpers.what')),
      SCOPES.map((scope) => several('scopes', scope, words(`scope.${scope}`), scope === 'read'))),
    h('p', {}, words('helpers.seePrivate')),
    h('fieldset', {}, h('legend', {}, words('letIn.howLong')),
      SPANS.map(([key, days], i) => choice('days', days, words(key), null, i === 1))),
    h('button', { class: 'main wide' }, words('helpers.sign')));
}
