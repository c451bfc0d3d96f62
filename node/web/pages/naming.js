// A name for somebody of whom nobody else says one. A patient's names reach her other devices; those of staff stay in this browser.
import { words } from '../words/words.js';
import { doing, h, say, summary } from './view.js';

export function naming(here, did) {
  const keep = doing(async (form) => {
    const isEverywhere = await here.call(did, form.elements.called.value.trim());
    await here.show();
    say(words(isEverywhere ? 'naming.everywhere' : 'naming.done'));
  });
  return summary(words(here.names.given.has(did) ? 'naming.change' : 'naming.title'), h('form', { class: 'stack naming', onsubmit: keep },
    h('label', { class: 'field' }, words('naming.name'), h('span', { class: 'soft' }, words(here.me.kind === 'patient' ? 'naming.kept' : 'naming.hint')),
      h('input', { name: 'called', maxlength: 80, autocomplete: 'off', value: here.names.given.get(did) })),
    h('div', { class: 'row' }, h('button', {}, words('naming.save')))));
}
