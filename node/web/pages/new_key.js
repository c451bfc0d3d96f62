// The three steps by which a new key takes the place of a lost one, and how far they are.
import { encodeDid } from '../js/bytes.js';
import { codeForHelpers } from '../js/newcomer.js';
import { getOpen, nowS } from '../js/node.js';
import { time, words, wordsWith } from '../words/words.js';
import { codeImage, endOfCode } from './codes.js';
import { doing, h, icon, say } from './view.js';

/** Whether a patient has chosen people for a recovery (`possible`), and how far a new key is. Both arguments are public keys. */
export async function recoveryOf(inception, newKey) {
  const query = new URLSearchParams({ patient: encodeDid(inception), new_key: encodeDid(newKey) });
  return (await getOpen(`/v1/recovery?${query}`)).json();
}

/** Tells somebody who has lost their key that nobody can confirm a new one. */
export const nobodyChosen = ({ names, hospitals }) => h('section', { class: 'card alarm stack', id: 'nobody-chosen', role: 'alert' },
  h('p', {}, words('newKey.nobody', { hospital: names.hospital(hospitals.member) })),
  h('p', {}, words('newKey.registerAgain')));

/** The steps, and whether there is more to show since. `forDesk` makes the code for the last one. */
export async function newKeySteps(here, forDesk) {
  const { me, hospitals, names } = here;
  const look = async () => {
    const found = await recoveryOf(me.inception, me.signingPublic);
    return { ...found, isOver: found.finishes !== null && Date.parse(found.finishes) / 1000 <= nowS() };
  };
  const { possible, people, finishes, ends, isOver, ways = [] } = await look();
  const isAtDesk = ways.includes('desk');
  const steps = !possible ? nobodyChosen(here) : [
    h('section', { class: 'card stack', id: 'first-step' }, heading(1, isAtDesk ? 'deskRecovery.step' : 'newKey.confirm', people === 2),
      people < 2 && [h('p', {}, words(isAtDesk ? (people ? 'deskRecovery.oneMore' : 'deskRecovery.show') : people ? 'newKey.oneMore' : 'newKey.show')),
        isAtDesk && h('p', {}, words(ways.includes('people') ? 'deskRecovery.withPerson' : 'deskRecovery.withHospital')), await forHelpers(me)]),
    h('section', { class: 'card stack', id: 'second-step' }, heading(2, 'newKey.wait', isOver),
      !isOver && h('p', {}, finishes ? words('newKey.until', { time: time(finishes) }) : words('newKey.why'))),
    h('section', { class: 'card stack', id: 'third-step' }, heading(3, 'newKey.desk', false, { hospital: names.hospital(hospitals.member) }),
      h('p', {}, words(isOver ? 'newKey.bring' : 'newKey.later', { time: time(ends) }))),
    isOver && await forDesk(here),
  ];
  const hasChanged = async () => {
    const now = await look();
    return now.possible !== possible || now.people !== people || now.isOver !== isOver;
  };
  return { steps, hasChanged };
}

const heading = (number, key, isDone, places = {}) => h('div', { class: 'row spread' },
  h('h2', {}, `${number}. ${words(key, places)}`), isDone && h('p', { class: 'kind' }, icon('check'), words('newKey.done')));

async function forHelpers(me) {
  const code = codeForHelpers(me);
  const copy = doing(async () => {
    await navigator.clipboard.writeText(code);
    say(words('me.copied'));
  });
  return h('div', { class: 'stack', id: 'code-for-helpers', 'data-code': code }, await codeImage(code, words('confirmKey.code')),
    h('p', {}, wordsWith('newKey.compare', { end: endOfCode(me.did) })),
    h('div', { class: 'row' }, h('button', { onclick: copy }, words('register.copy'))));
}
