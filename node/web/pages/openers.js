// What opens a patient's key: passkeys, printed sheets and a key file. A new key locks out everything that opened the old one.
// The browser keeps unfinished work with the person, and shows this page first until it is done: `unsent` boxes, the code of
// a `sheet` that is not printed yet, and the `next` key while the ledger may not name it.
import { BOXES_MAX, changeBoxes, listBoxes, makeSheet, openersOf, openWith, passkeysOf, readSheet, sealFor } from '../js/boxes.js';
import { hex, same } from '../js/bytes.js';
import { Trouble } from '../js/errors.js';
import { updatePerson } from '../js/keyring.js';
import { hasPasskeys, keyFileOf, newPerson, newSecrets, secretsOfKeyFile } from '../js/keys.js';
import { askPasskey, makePasskey } from '../js/passkeys.js';
import { isInForce, rotate } from '../js/rotation.js';
import { day, time, words, wordsWith } from '../words/words.js';
import { codeField, codeImage, endOfCode, textIn } from './codes.js';
import { warningWithoutHelpers } from './recovery.js';
import { arePassphrasesEqual, keepFile, nameField, passphraseFields } from './register.js';
import { choice, doing, h, icon, lead, menu, nothing, say, summary, sure } from './view.js';

export async function show(here) {
  const { me } = here;
  if (me.next && await isInForce(me.next)) return useNext(here).then(() => null);
  const kept = await sendBoxes(here);
  if (me.sheet) return printing(here, kept);
  const [openers, canPasskey, { hasReplaced }] = [openersOf(me, kept), await hasPasskeys(), me];
  if (hasReplaced) await note(here, { hasReplaced: false });
  // Home leads here when a phone is lost. Then the new key is the only question.
  if (here.argument === 'lost' && !me.next && !hasReplaced) {
    const form = replacing(here, kept.kept_here && canPasskey);
    form.querySelector('details').open = true;
    return [h('h1', {}, words('page.openers')), h('div', { class: 'part' }, form)];
  }
  return [
    h('h1', {}, words('page.openers')), lead(words('openers.lead')),
    h('div', { class: 'stack' },
      hasReplaced && afterTheft(),
      me.next && h('section', { class: 'card alarm stack', id: 'unfinished' }, h('p', {}, words('openers.unfinished')),
        h('p', {}, h('button', { class: 'main', onclick: doing(() => replaceKey(here)) }, words('openers.finish')))),
      !kept.kept_here ? h('p', { class: 'card' }, words('trouble.key_box.other_hospital'))
        : [openers.length ? listOf(here, kept) : nothing(words('openers.none')), adding(here, kept, canPasskey)],
      !me.next && replacing(here, kept.kept_here && canPasskey),
      // Only somebody who has used a passkey or a recovery code has a name here. All others have a file to print.
      menu([...me.name ? [] : ['backup'], 'recovery', 'confirm-key'].filter(here.offers))),
  ];
}

async function note(here, fields) {
  Object.assign(here.me, fields);
  if (here.isKept) await updatePerson(here.me);
}

/** Send the boxes that wait, and return all. This also names a second hospital if the list has none. */
async function sendBoxes(here) {
  const { me, network } = here;
  const kept = await listBoxes(me);
  const lacksCopy = kept.time_ms && kept.keeper !== kept.next_keeper;
  if (!me.unsent && !lacksCopy) return kept;
  // After a new key, all other boxes go, also those that a thief has added.
  const isOld = ({ key }) => Boolean(me.unsent) && key !== hex(me.signingPublic);
  const isNeeded = kept.kept_here && (kept.time_ms || me.unsent.length);
  const stored = isNeeded ? await changeBoxes(me, network, me.unsent ?? [], isOld) : kept;
  await note(here, { unsent: null });
  return stored;
}

const titleOf = ({ kind, place, made_on: device }) =>
  words(kind === 'sheet' ? 'openers.sheet' : device ? 'openers.passkeyOn' : 'openers.passkey', { device, number: numberOf(place) });

function listOf(here, kept) {
  const { me, network, names } = here;
  const openers = openersOf(me, kept);
  const remove = (place) => doing(async () => {
    await changeBoxes(me, network, [], (each) => each.place === place);
    await here.show();
    say(words('openers.removed'));
  });
  const other = kept.other_copy;
  return h('section', { class: 'card stack' },
    h('ul', { class: 'lines', id: 'boxes' }, openers.map((box, number) => h('li', { 'data-kind': box.kind }, described(box),
      sure(`remove-${number}`, words('openers.remove'), words('openers.removeAsk', { what: titleOf(box) }),
        words(openers.length > 1 ? 'openers.removeSure' : 'openers.removeLast'), remove(box.place))))),
    h('p', { id: 'other-copy', class: other?.confirmed && 'soft' }, !other ? words('openers.noCopy')
      : words(other.confirmed ? 'openers.copied' : 'openers.notCopied', { hospital: names.hospital(other.member) })),
    h('p', { class: 'soft' }, words('openers.removeHint')));
}

/** What tells an opener from the others. Only this hospital's node knows the devices, and the sign-ins on its own pages. */
function described(box) {
  const { site, made_s: madeS, used_s: usedS, used_on: usedOn } = box;
  const use = site && site !== location.hostname ? words('openers.elsewhere', { site })
    : words(!usedS ? 'openers.unused' : usedOn ? 'openers.usedOn' : 'openers.used', { time: time(usedS * 1000), device: usedOn });
  return h('div', {}, h('p', {}, h('strong', {}, titleOf(box))), h('p', { class: 'soft' }, words('openers.made', { time: time(madeS * 1000) })), h('p', { class: 'soft' }, use));
}

/** Four digits by which a patient tells their openers apart. */
const numberOf = (place) => String(parseInt(place.slice(0, 6), 16) % 10000).padStart(4, '0');

async function printing(here, { other_copy: other }) {
  const { me, names, hospitals } = here;
  const { code, place, isCovered } = me.sheet;
  if (isCovered) return covered(here);
  const done = doing(async () => {
    await note(here, { sheet: null, hasReplaced: false });
    await here.go('home');
  });
  const strong = (text) => h('strong', {}, text);
  const own = { hospital: names.hospital(hospitals.member), address: strong(location.origin) };
  const second = other && { hospital: names.hospital(other.member), address: strong(other.address ?? words('sheet.askAddress')) };
  return [
    h('div', { class: 'no-print' }, h('h1', {}, words('sheet.keep')), lead(words('sheet.why'))),
    h('div', { class: 'stack' },
      me.hasReplaced && afterTheft(),
      h('section', { class: 'card stack sheet', id: 'sheet', 'data-code': code },
        h('h2', {}, words('sheet.title', { name: me.name, number: numberOf(place) })),
        await codeImage(code, words('sheet.code')), h('p', { class: 'letters' }, code),
        h('p', {}, wordsWith('sheet.use', own)),
        h('p', { id: 'second-hospital' }, second ? wordsWith('sheet.second', second) : words('openers.noCopy')),
        h('p', {}, strong(words('sheet.secret'))),
        h('p', { class: 'soft' }, wordsWith('sheet.made', { day: day(Date.now()), end: endOfCode(me.did) }), h('br'), h('span', { class: 'code' }, me.did))),
      other && !other.confirmed && h('p', { class: 'card no-print' }, words('openers.notCopied', second)),
      h('div', { class: 'row' }, h('button', { class: 'main', id: 'print', onclick: () => print() }, words('backup.print')),
        h('button', { id: 'printed', onclick: done }, words('sheet.done'))),
      warningWithoutHelpers(here)),
  ];
}

/** Attack: the clerk still looks at the phone, or scans it, when the code for the desk turns into the sheet. */
function covered(here) {
  const uncover = doing(async () => {
    await note(here, { sheet: { ...here.me.sheet, isCovered: false } });
    await here.show();
  });
  return [h('h1', {}, words('sheet.keep')), lead(words('sheet.covered')),
    h('p', {}, h('button', { class: 'main', id: 'show-sheet', onclick: uncover }, words('sheet.show')))];
}

/** Attack: the thief has let somebody in, or has chosen who can replace the key. A new key does not undo that. */
const afterTheft = () => h('section', { class: 'card alarm stack no-print', id: 'after-theft' }, h('p', {}, words('openers.check')),
  h('ul', { class: 'lines' }, ['allowed', 'helpers', 'recovery', 'mail'].map((page) => h('li', {}, h('a', { href: `#${page}` }, words(`page.${page}`))))));

/** Radio buttons, each with the fields that only it needs. An option is `[value, label, ...fields]`, or false. */
function alternatives(name, legend, options) {
  const offered = options.filter(Boolean);
  const parts = offered.map(([, , ...fields], i) => h('fieldset', { class: 'stack', hidden: i > 0 || !fields.length, disabled: i > 0 }, fields));
  const choose = ({ target }) => offered.forEach(([value], i) => {
    Object.assign(parts[i], { disabled: value !== target.value, hidden: value !== target.value || !parts[i].childElementCount });
  });
  return [h('fieldset', { onchange: choose }, h('legend', {}, legend),
    offered.map(([value, label], i) => choice(name, value, label, null, i === 0))), parts];
}

/** No script can read the key that is signed in. So one of its openers has to open it again. */
function adding(here, kept, canPasskey) {
  const { me, network } = here;
  const [openers, passkeys] = [openersOf(me, kept), passkeysOf(me, kept)];
  const opened = async ({ by, code, file, old }) => {
    if (by.value === 'file') return secretsOfKeyFile(await textIn(file.files[0]), old.value);
    return openWith(by.value === 'sheet' ? readSheet(code.value) : await askPasskey(passkeys));
  };
  const add = doing(async (form) => {
    const { what, name, passphrase } = form.elements;
    if (what.value === 'file' && !arePassphrasesEqual(form)) return;
    if (what.value !== 'file' && openers.length >= BOXES_MAX) throw new Trouble('key_box.too_many', 'no room for a box');
    const secrets = { ...await opened(form.elements), name: me.name || name.value.trim() };
    const found = (await sealFor([], structuredClone(secrets))).me;
    if (!same(found.signingPublic, me.signingPublic)) throw new Trouble('key_box.not_yours', 'it opens another key');
    if (what.value === 'file') {
      keepFile(await keyFileOf(me, secrets, passphrase.value), me);
      say(words('openers.fileSaved'));
      return;
    }
    const opener = what.value === 'sheet' ? makeSheet() : await makePasskey(secrets.name, passkeys);
    const { boxes } = await sealFor([opener], secrets);
    await changeBoxes(me, network, boxes);
    await note(here, { name: secrets.name, sheet: opener.code && { code: opener.code, place: boxes[0].place } });
    await here.show();
    if (!opener.code) say(words('openers.added'));
  });
  return summary(words('openers.add'), h('form', { class: 'stack', id: 'add', onsubmit: add },
    alternatives('what', words('openers.what'), [
      canPasskey && ['passkey', words('openers.newPasskey')], ['sheet', words('openers.newSheet')],
      ['file', words('openers.newFile'), passphraseFields()]]),
    !me.name && nameField(),
    alternatives('by', words('openers.by'), [
      canPasskey && passkeys.length > 0 && ['passkey', words('openers.byPasskey')],
      openers.some(({ kind }) => kind === 'sheet') && ['sheet', words('openers.bySheet'), codeField('code', words('sheet.code'))],
      ['file', words('openers.byFile'),
        h('label', { class: 'field' }, words('welcome.file'), h('input', { type: 'file', name: 'file', required: true })),
        h('label', { class: 'field' }, words('welcome.passphrase'), h('input', { type: 'password', name: 'old', autocomplete: 'current-password' }))]]),
    h('button', { class: 'main' }, words('openers.addNow'))));
}

function replacing(here, canPasskey) {
  const { me } = here;
  const replace = doing(async (form) => {
    const { how, name, passphrase } = form.elements;
    let next;
    if (how.value === 'file') {
      if (!arePassphrasesEqual(form)) return;
      say(words('register.making'));
      const made = await newPerson('patient', passphrase.value, me.inception);
      keepFile(made.file, made.me);
      next = { ...made.me, name: me.name, unsent: [] };
    } else {
      const called = me.name || name.value.trim();
      const [passkey, sheet] = [await makePasskey(called), makeSheet()];
      const made = await sealFor([passkey, sheet], { ...newSecrets(), inception: me.inception, name: called });
      next = { ...made.me, unsent: made.boxes, sheet: { code: sheet.code, place: made.boxes[1].place } };
    }
    await note(here, { next: { ...next, hasReplaced: true } });
    await replaceKey(here);
  });
  return h('section', { class: 'card tight' }, h('p', { class: 'kind' }, icon('alert'), words('openers.stolen')),
    summary(words('openers.replace'), h('form', { class: 'stack', id: 'new-key', onsubmit: replace }, h('p', {}, words('openers.why')),
      alternatives('how', words('openers.how'), [
        canPasskey && ['passkey', words('openers.howPasskey'), h('p', {}, words('openers.synced')), !me.name && nameField()],
        ['file', words('openers.newFile'), passphraseFields()]]),
      h('button', { class: 'grave' }, words('openers.replaceSure')))));
}

/** The new boxes are stored first, beside the old ones. Wherever this is interrupted, the ledger's key can be opened. */
async function replaceKey(here) {
  const { me, network } = here;
  say(words('app.signing'));
  if (me.next.unsent.length && !(await isInForce(me.next))) {
    await changeBoxes(me, network, me.next.unsent).catch((error) => {
      // Attack: the thief keeps changing the list, so that the key cannot be replaced. The new key sends its boxes again.
      if (!error.code?.startsWith('key_box.')) throw error;
    });
  }
  await rotate(me, network, me.next);
  await useNext(here);
}

async function useNext(here) {
  const { me } = here;
  await here.enter({ ...me.next, member: me.member }, null);
  say(words('openers.replaced'));
}
