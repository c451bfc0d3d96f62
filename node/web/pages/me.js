// Account: how somebody signs in, the code that others need, and the way out.
import { words, wordsWith } from '../words/words.js';
import { codeImage, endOfCode } from './codes.js';
import { warningWithoutHelpers } from './recovery.js';
import { doing, h, menuItem, say, summary, sure } from './view.js';

const HINTS = { openers: 'me.openers', backup: 'me.backup', acting: 'me.acting' };
const GROUPS = { 'me.key': ['openers', 'backup', 'recovery'], 'me.family': ['acting', 'helpers', 'confirm-key'], 'me.hospital': ['messages', 'mail', 'hospital'] };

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
  function menu([title, all]) {
    // Only somebody who has used a passkey or a recovery code has a name here.
    const pages = all.filter((page) => offers(page) && !(page === 'backup' && me.name));
    return pages.length > 0 && h('section', { class: 'tight' }, h('h2', { class: 'soft' }, words(title)),
      h('ul', { class: 'card menu' }, pages.map((page) => menuItem(page, HINTS[page] && words(HINTS[page])))));
  }
  return [
    h('h1', {}, words('page.me')), h('p', { class: 'lead', id: 'who' }, me.name ? words('me.name', { name: me.name }) : words('me.lead')),
    h('div', { class: 'stack' },
      Object.entries(GROUPS).map(menu),
      warningWithoutHelpers({ me, offers }),
      h('section', { class: 'card stack', id: 'my-code' }, h('h2', {}, words('me.code')), await codeImage(me.did, words('me.code')),
        h('p', {}, words(hint), ' ', wordsWith('me.ends', { end: endOfCode(me.did) })),
        h('div', { class: 'row' }, h('button', { onclick: copy }, words('me.copy'))),
        summary(words('me.asText'), h('p', { class: 'code', id: 'code' }, me.did))),
      h('section', { class: 'card stack' }, h('h2', {}, words('me.signOut')), h('p', {}, words(me.unsent || me.sheet || me.next ? 'me.unfinished' : 'me.signOutHint')),
        sure('sign-out', words('me.signOut'), words('me.signOutSure'), out))),
  ];
}
