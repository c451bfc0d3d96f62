// A name for somebody of whom nobody else says one. It stays in this browser, as names do in a wallet.
import { words } from '../words/words.js';
import { doing, h, say, summary } from './view.js';

export function naming(here, did) {
  const keep = doing(async (form) => {
    await here.call(did, form.elements.called.value.trim());
    await here.show();
    say(words('naming.done'));
  });
  return summary(words(here.names.given.has(did) ? 'naming.change' : 'naming.title'), h('form', { class: 'stack naming', onsubmit: keep },
    h('label', { class: 'field' }, words('naming.name'), h('span', { class: 'soft' }, words(here.me.kind === 'patient' ? 'naming.kept' : 'naming.hint')),
      h('input', { name: 'called', maxlength: 80, autocomplete: 'off', value: here.names.given.get(did) })),
    h('div', { class: 'row' }, h('button', {}, words('naming.save')))));
}
