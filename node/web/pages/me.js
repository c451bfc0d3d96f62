// Account: how somebody signs in, the code that others need, and the way out.
import { words, wordsWith } from '../words/words.js';
import { codeImage, endOfCode } from './codes.js';
import { warningWithoutHelpers } from './recovery.js';
import { doing, h, menu, say, summary, sure } from './view.js';

const GROUPS = { 'me.family': ['acting', 'helpers'], 'me.hospital': ['messages', 'mail', 'hospital', 'elsewhere'] };

export async function show({ me, leave, offers }) {
  const copy = doing(async () => {
    await navigator.clipboard.writeText(me.did);
    say(words('me.copied'));
  });
  const out = doing(async () => {
    await leave();
    say(words('app.signedOut'));
  });
  const hint = me.kind === 'patient' ? 'me.codePatient' : 'me.codePractitioner';
  function group([title, pages]) {
    return pages.some(offers) && h('section', { class: 'tight' }, h('h2', { class: 'soft' }, words(title)), menu(pages.filter(offers)));
  }
  return [
    h('h1', {}, words('page.me')), h('p', { class: 'lead', id: 'who' }, me.name ? words('me.name', { name: me.name }) : words('me.lead')),
    h('div', { class: 'stack' },
      menu(offers('openers') ? ['openers'] : ['backup', 'confirm-key'].filter(offers)),
      Object.entries(GROUPS).map(group),
      warningWithoutHelpers({ me, offers }),
      h('section', { class: 'card stack', id: 'my-code' }, h('h2', {}, words('me.code')), await codeImage(me.did, words('me.code')),
        h('p', {}, words(hint), ' ', wordsWith('me.ends', { end: endOfCode(me.did) })),
        h('div', { class: 'row' }, h('button', { onclick: copy }, words('me.copy'))),
        summary(words('me.asText'), h('p', { class: 'code', id: 'code' }, me.did))),
      h('section', { class: 'card stack' }, h('h2', {}, words('me.signOut')), h('p', {}, words(me.unsent || me.sheet || me.next ? 'me.unfinished' : 'me.signOutHint')),
        sure('sign-out', words('me.signOut'), words('me.signOutSure'), out))),
  ];
}
