// The printed sheet: a spare opener of the key, for the day on which the passkey is gone. This page signs in with it.
import { BOXES_MAX, changeBoxes, listBoxes, openersOf, openWith, passkeysOf, readSheet, sealFor } from '../js/boxes.js';
import { Trouble } from '../js/errors.js';
import { hasPasskeys } from '../js/keys.js';
import { makePasskey } from '../js/passkeys.js';
import { words } from '../words/words.js';
import { codeField } from './codes.js';
import { doing, h, lead, say, several, troubleWords } from './view.js';

export async function show(here) {
  const open = doing(async ({ elements: { code, passkey } }) => {
    const secrets = await openWith(readSheet(code.value));
    const { me } = await sealFor([], structuredClone(secrets));
    // Somebody who cannot make a passkey is signed in all the same.
    const failure = passkey?.checked && await addPasskey(here, me, secrets).then(() => null, (error) => error);
    for (const secret of [secrets.signing, secrets.sealing]) secret.fill(0);
    // Home then asks whether a lost phone is still signed in.
    Object.assign(me, { mayHaveLostPhone: me.kind === 'patient' });
    const isKept = await here.enter(me, null);
    if (failure && failure.code !== 'passkey.exists') say(words('sheet.noPasskey', { why: troubleWords(failure) }), true);
    else say(words(isKept ? 'welcome.doneAs' : 'welcome.doneUnkept', { name: me.name }));
  });
  return [
    h('h1', {}, words('page.sheet')), lead(words('sheet.lead')),
    h('form', { class: 'card stack', id: 'open-sheet', onsubmit: open },
      codeField('code', words('sheet.code'), { hint: words('sheet.codeHint') }),
      await hasPasskeys() && several('passkey', 'yes', words('sheet.passkey'), true),
      h('button', { class: 'main' }, words('welcome.signIn'))),
    h('p', { class: 'part' }, h('a', { href: '#welcome' }, words('app.back'))),
  ];
}

/** The key can be sealed again only while its secrets are open. */
async function addPasskey({ network }, me, secrets) {
  const kept = await listBoxes(me);
  if (openersOf(me, kept).length >= BOXES_MAX) throw new Trouble('key_box.too_many', 'no room for a box');
  const { boxes } = await sealFor([await makePasskey(me.name, passkeysOf(me, kept))], secrets);
  await changeBoxes(me, network, boxes);
}
