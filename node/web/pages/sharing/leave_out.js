// The question "Who is left out?", for a consent to a hospital or a care team.
import { words } from '../../words/words.js';
import { codeField } from '../codes.js';
import { findPractitioner, withButton } from '../physicians.js';
import { h, say, several, summary } from '../view.js';

/**
 * `chosen` returns the DIDs. While the question `hasCode`, a typed code is not among them: the form must `takeCode` first.
 * @param {any} here
 * @param {string[]} known the practitioners to offer
 */
export function leaveOutQuestion({ me, names }, known) {
  /** @type {(did: string, isChosen: boolean) => HTMLElement} */
  const box = (did, isChosen) => several('without', did, [names.person(did).name, h('small', {}, names.person(did).about)], isChosen);
  const boxes = new Map(known.map((did) => [did, box(did, false)]));
  const people = h('div', {}, [...boxes.values()]);
  const field = codeField('other', words('letIn.code'), { hint: words('letIn.codeHint'), required: false });
  const code = field.querySelector('[name=other]');

  async function takeCode() {
    const did = await findPractitioner(me, code.value.trim());
    await names.lookAgain([did]);
    code.value = '';
    boxes.get(did)?.remove();
    boxes.set(did, box(did, true));
    people.append(boxes.get(did));
    say(words('letIn.leftOut', { who: names.person(did).name }));
  }
  const fold = h('div', { class: 'apart', id: 'without' }, summary(words('letIn.without'),
    h('fieldset', { class: 'stack' },
      h('legend', {}, words('letIn.withoutWho')),
      h('p', { class: 'soft' }, words('letIn.withoutHint')),
      people,
      withButton('other', words('letIn.leaveOut'), takeCode, field))));
  /** @returns {string[]} */
  const chosen = () => [...people.querySelectorAll(':checked')].map(({ value }) => value);
  return { fold, chosen, hasCode: () => Boolean(code.value.trim()), takeCode };
}
