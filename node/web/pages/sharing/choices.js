// The form's questions "What?" and "For how long?".
import { nowS } from '../../js/node.js';
import { time, words } from '../../words/words.js';
import { ALL_KINDS, USUAL, WITHOUT_LETTERS, missesAlerts } from '../scope.js';
import { choice as untypedChoice, h, several } from '../view.js';
import { caution } from './steps.js';

/** @type {(name: string, value: string | number, label: string, hint?: any, isChosen?: boolean) => HTMLElement} */
const choice = untypedChoice;

const DAY_S = 86_400;
const DEFAULT_DAYS = 7;
/** @type {[string, number][]} */
const SPANS = [['letIn.day', 1], ['letIn.week', DEFAULT_DAYS], ['letIn.month', 30], ['letIn.year', 365]];

/**
 * @param {any} fieldset
 * @param {string} name
 * @returns {string[]}
 */
const checked = (fieldset, name) => [...fieldset.querySelectorAll(`[name=${name}]:checked`)].map(({ value }) => value);

/**
 * `chosen` returns the categories, where none means all; or null while nothing is ticked.
 * @param {string[]} initial
 * @param {string} labelOfAll
 * @param {{ label: string, hint: string } | null} onlyWanted a first choice, of single records of any category
 */
export function kindsQuestion(initial, labelOfAll = 'letIn.all', onlyWanted = null) {
  const presets = [{ categories: USUAL, label: 'letIn.usual' }, { categories: [], label: labelOfAll }];
  const preset = presets.find(({ categories }) => String([...categories].sort()) === String([...initial].sort()));
  const alertsWarning = caution(words('letIn.missesAlerts'));
  const boxes = h('div', { class: 'kinds' },
    h('p', {}, h('button', { type: 'button', id: 'without-letters', onclick: tickAllButLetters }, words('letIn.noLetters'))),
    h('div', {}, ALL_KINDS.map((kind) => several('kinds', kind, words(`kind.${kind}`), !preset && initial.includes(kind)))),
    alertsWarning,
    h('p', { class: 'soft' }, words('letIn.kindsHint')));
  const fieldset = h('fieldset', { onchange: update }, h('legend', {}, words('letIn.what')),
    onlyWanted && choice('what', 'wanted', onlyWanted.label, onlyWanted.hint, true),
    presets.map(({ categories, label }) => choice('what', categories.join(' '), words(label), null, !onlyWanted && categories === preset?.categories)),
    choice('what', 'some', words('letIn.some'), null, !onlyWanted && !preset),
    boxes);
  update();

  function update() {
    boxes.hidden = !checked(fieldset, 'what').includes('some');
    alertsWarning.hidden = !missesAlerts(checked(fieldset, 'kinds'));
  }
  function tickAllButLetters() {
    for (const box of boxes.querySelectorAll('input')) box.checked = WITHOUT_LETTERS.includes(box.value);
    update();
  }
  function chosen() {
    const [what] = checked(fieldset, 'what');
    if (what === 'wanted') return [];
    if (what !== 'some') return what.split(' ').filter(Boolean);
    const ticked = checked(fieldset, 'kinds');
    return ticked.length ? ticked : null;
  }
  return { fieldset, chosen, isOnlyWanted: () => checked(fieldset, 'what').includes('wanted') };
}

/**
 * `chosen` returns `endS`, the last second, which is null for no end. It returns null while no future date is given.
 * @param {{ end: string | null }} [earlier] the period of the consent that she changes
 */
export function endQuestion(earlier) {
  const date = h('input', { type: 'date', name: 'until' });
  const field = h('label', { class: 'field end-date', hidden: true }, words('letIn.lastDay'), date);
  const onchange = () => { field.hidden = !checked(fieldset, 'days').includes('date'); };
  const earlierEnd = earlier?.end ? words('allowed.until', { day: time(earlier.end) }) : words('allowed.always');
  const fieldset = h('fieldset', { onchange }, h('legend', {}, words('letIn.howLong')),
    h('div', { class: 'spans' },
      earlier && choice('days', 'same', words('letIn.asBefore'), earlierEnd, true),
      SPANS.map(([label, days]) => choice('days', days, words(label), null, !earlier && days === DEFAULT_DAYS)),
      choice('days', 'date', words('letIn.date'))),
    field);

  /** @returns {{ endS: number | null } | null} */
  function chosen() {
    const [days] = checked(fieldset, 'days');
    if (days === 'same') return { endS: earlier?.end ? Math.floor(Date.parse(earlier.end) / 1000) : null };
    if (days !== 'date') return { endS: nowS() + Number(days) * DAY_S };
    // The day ends in her own time zone.
    const endS = Date.parse(`${date.value}T23:59:59`) / 1000;
    return endS > nowS() ? { endS } : null;
  }
  return { fieldset, chosen };
}
