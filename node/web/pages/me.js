// Account: how somebody signs in, the code that others need, and the way out.
import { words, wordsWith } from '../words/words.js';
import { codeImage, endOfCode } from './codes.js';
import { warningWithoutHelpers } from './recovery.js';
import { doing, h, say, summary, sure } from './view.js';

const HINTS = { openers: 'me.openers', backup: 'me.backup' };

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
  return [
    h('h1', {}, words('page.me')), h('p', { class: 'lead', id: 'who' }, me.name ? words('me.name', { name: me.name }) : words('me.lead')),
    h('div', { class: 'stack' },
      h('ul', { class: 'card menu' },
        // Only somebody who has used a passkey or a recovery code has a name here.
        ['openers', !me.name && 'backup', 'mail', 'hospital', 'acting', 'helpers', 'recovery', 'confirm-key'].filter(offers).map((page) =>
          h('li', {}, h('a', { id: `to-${page}`, href: `#${page}` }, h('span', {}, words(`page.${page}`), HINTS[page] && h('small', {}, words(HINTS[page]))))))),
      warningWithoutHelpers({ me, offers }),
      h('section', { class: 'card stack', id: 'my-code' }, h('h2', {}, words('me.code')), await codeImage(me.did, words('me.code')),
        h('p', {}, words(hint), ' ', wordsWith('me.ends', { end: endOfCode(me.did) })),
        h('div', { class: 'row' }, h('button', { onclick: copy }, words('me.copy'))),
        summary(words('me.asText'), h('p', { class: 'code', id: 'code' }, me.did))),
      h('section', { class: 'card stack' }, h('h2', {}, words('me.signOut')), h('p', {}, words(me.unsent || me.sheet || me.next ? 'me.unfinished' : 'me.signOutHint')),
        sure('sign-out', words('me.signOut'), words('me.signOutSure'), out))),
  ];
}
