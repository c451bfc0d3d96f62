// Unhides a letter or an entry. It ends that thing's own exclusions. Others that hide it too end only if she ticks them.
import { listed, shortDay, words } from '../../words/words.js';
import { named } from '../provisions.js';
import { endExclusions } from '../sharing/companions.js';
import { closeDialogs, doing, h, say, several } from '../view.js';

/** @typedef {import('./hidden_things.js').Thing & { title: string }} Thing */

/** @type {(here: any, thing: import('./hidden_things.js').Thing) => string} */
export const hiddenFrom = (here, { isForAll, rules: [{ provision }] }) =>
  (isForAll ? words('own.fromStaff') : words('own.fromSome', { who: listed(named(here, provision)) }));

/** @type {(here: any, thing: Thing) => string} */
const termsOf = (here, thing) => words('own.since', { hidden: hiddenFrom(here, thing), day: shortDay(thing.rules[0].time) });

/**
 * @param {any} here
 * @param {object} choice
 * @param {Thing[]} choice.own
 * @param {Thing[]} choice.others
 * @param {string[]} [choice.topics] The names of the topics and kinds that hide it too.
 * @param {() => Promise<unknown>} choice.showResult
 */
export function unhideForm(here, { own, others, topics = [], showResult }) {
  const onsubmit = doing(async (/** @type {HTMLFormElement} */ form) => {
    const ticked = new FormData(form).getAll('others').map((place) => others[Number(place)]);
    const rules = [...own, ...ticked].flatMap((thing) => thing.rules);
    if (!rules.length) return say(words('own.tickOne'), true);
    say(words('app.signing'));
    await endExclusions(here, rules);
    closeDialogs();
    await showResult();
    const staying = [...others.filter((thing) => !ticked.includes(thing)).map((thing) => `${thing.title} (${hiddenFrom(here, thing)})`), ...topics];
    return say(staying.length ? words('own.stillHidden', { what: listed(staying) }) : words('own.unhidden'));
  });
  return h('form', { class: 'stack', id: 'unhiding', onsubmit },
    h('p', {}, words('own.thenReads')),
    own.map((thing) => h('p', {}, words('own.ends', { what: thing.title }), h('br'), h('span', { class: 'soft' }, termsOf(here, thing)))),
    others.length > 0 && h('fieldset', {}, h('legend', {}, words('own.staying')),
      others.map((thing, place) => several('others', place, [thing.title, h('small', {}, termsOf(here, thing))]))),
    h('button', { class: 'main wide unhide-now' }, words('own.unhideNow')));
}
