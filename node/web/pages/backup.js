// The key file on paper: one sheet, with a strip for the passphrase to cut off and keep elsewhere.
import { Trouble } from '../js/errors.js';
import { readKeyFile } from '../js/keys.js';
import { day, words } from '../words/words.js';
import { codeImage, textIn } from './codes.js';
import { shortName } from './names.js';
import { doing, h, lead } from './view.js';

export async function show(here) {
  const place = h('div', { class: 'stack' });
  const draw = async (json) => {
    const { content, did } = await readKeyFile(json);
    if (did !== here.me.did) throw new Trouble('keyfile.not_yours', 'the key file of another person');
    if (!content.sealed) throw new Trouble('keyfile.not_sealed', 'a key file without a passphrase');
    // Without spaces the code has larger squares; it stays a key file, whatever reads it.
    place.replaceChildren(await sheet(did, JSON.stringify(content)),
      h('p', {}, h('button', { class: 'main', id: 'print', onclick: () => print() }, words('backup.print'))));
  };
  const choose = doing(async (form) => draw(await textIn(form.elements.file.files[0])));
  if (here.keyFile) await draw(here.keyFile);
  else {
    place.append(h('form', { class: 'card stack', id: 'backup', onsubmit: choose },
      h('label', { class: 'field' }, words('welcome.file'), h('span', { class: 'soft' }, words('backup.choose')),
        h('input', { type: 'file', name: 'file', required: true })),
      h('button', { class: 'main' }, words('backup.show'))));
  }
  const back = h('a', { href: here.me.isNew ? '#register' : '#me' }, words('app.back'));
  return [h('div', { class: 'no-print' }, h('h1', {}, words('page.backup')), lead(words('backup.lead'))), place,
    h('p', { class: 'part soft no-print' }, words('backup.keep')), h('p', { class: 'no-print' }, back)];
}

async function sheet(did, json) {
  const places = { patient: shortName(did), address: location.origin, day: day(Date.now()) };
  return h('section', { class: 'card stack sheet', id: 'sheet' }, h('h2', {}, words('backup.title', places)),
    await codeImage(json, words('backup.code')), h('p', {}, words('backup.use', places)),
    h('p', { class: 'soft' }, words('backup.made', places)),
    h('div', { class: 'strip stack' }, h('p', { class: 'soft' }, words('backup.cut')),
      h('p', { class: 'blank' }, words('backup.passphrase', places))));
}
