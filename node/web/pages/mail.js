// Messages by e-mail: the address, its code, and the way out.
import { get, post } from '../js/node.js';
import { language, LANGUAGES, words, wordsWith } from '../words/words.js';
import { choice, doing, h, lead, nothing, say, several, summary, sure } from './view.js';

export async function show(here) {
  const { me, names } = here;
  const path = `/v1/people/${me.did}/mail`;
  const { hospital, available, confirmed, pending } = await get(me, path);
  const change = (action, bodyOf, said) => doing(async (form) => {
    const after = await post(me, path + action, bodyOf(form));
    if (await here.show()) say(words(said ?? (after.pending ? 'mail.codeSent' : 'mail.saved')));
  });
  const chosen = ({ elements }) =>
    ({ address: elements.address.value, language: elements.language.value, names: elements.names.checked });
  const form = choosing(pending ?? confirmed, change('', chosen));
  const off = change('/off', () => ({}), 'mail.isOff');
  const elsewhere = hospital === here.hospitals.member ? 'mail.notSetUp' : 'mail.elsewhere';
  return [
    h('h1', {}, words('page.mail')), lead(words('mail.lead')),
    h('div', { class: 'stack' },
      !available && nothing(words(elsewhere, { hospital: names.hospital(hospital) })),
      confirmed && current(confirmed, off, change('', () => choicesOf(confirmed))),
      pending && waiting(pending, change('/confirm', ({ elements }) => ({ code: elements.code.value }), 'mail.isOn'),
        change('', () => choicesOf(pending)), confirmed ? change('', () => choicesOf(confirmed)) : off),
      available && (confirmed || pending ? summary(words('mail.change'), form) : form),
      h('section', { class: 'card stack' }, h('p', {}, words('mail.what')), h('p', {}, words('mail.never')),
        h('p', {}, h('a', { href: '#seen' }, words('mail.noProof'))))),
  ];
}

const choicesOf = ({ address, language: chosen, names }) => ({ address, language: chosen, names });
const withAddress = (key, { address }) => h('p', {}, wordsWith(key, { address: h('strong', { class: 'code' }, address) }));

/** Attack: a thief has entered their own address, and keeps getting messages after the patient has made a new key. */
function current(mailbox, off, keep) {
  const isDoubtful = mailbox.refused || mailbox.by_earlier_key;
  return h('section', { class: `card stack${isDoubtful ? ' alarm' : ''}`, id: 'confirmed' }, withAddress('mail.goTo', mailbox),
    mailbox.refused && h('p', {}, words('mail.refused')),
    mailbox.by_earlier_key && [h('p', {}, words('mail.earlierKey')), h('p', {}, h('button', { onclick: keep }, words('mail.mine')))],
    sure('mail-off', words('mail.off'), words('mail.offAsk', mailbox), words('mail.offSure'), off));
}

function waiting(mailbox, confirm, again, cancel) {
  return h('form', { class: 'card stack', id: 'pending', onsubmit: confirm }, withAddress('mail.waits', mailbox),
    mailbox.refused && h('p', {}, words('mail.refused')),
    h('label', { class: 'field' }, words('mail.code'),
      h('input', { type: 'text', name: 'code', inputmode: 'numeric', autocomplete: 'one-time-code', maxlength: 64, required: true })),
    h('div', { class: 'row' }, h('button', { class: 'main' }, words('mail.confirm')),
      h('button', { type: 'button', onclick: again }, words('mail.again')),
      h('button', { type: 'button', onclick: cancel }, words('mail.cancel'))));
}

// Not type=email: browsers refuse some addresses that the node can read, and turn ß in a domain into ss.
function choosing(mailbox, onsubmit) {
  return h('form', { class: 'card stack', id: 'choose', onsubmit },
    h('label', { class: 'field' }, words('mail.address'), h('input', {
      type: 'text', name: 'address', inputmode: 'email', autocomplete: 'email', autocapitalize: 'none', spellcheck: 'false',
      required: true, value: mailbox?.address,
    })),
    h('fieldset', {}, h('legend', {}, words('mail.language')), Object.entries(LANGUAGES).map(([code, name]) =>
      choice('language', code, h('span', { lang: code }, name), null, code === (mailbox?.language ?? language())))),
    several('names', 'yes', words('mail.names'), mailbox?.names),
    h('div', { class: 'row' }, h('button', { class: 'main' }, words(mailbox ? 'mail.save' : 'mail.on'))));
}
