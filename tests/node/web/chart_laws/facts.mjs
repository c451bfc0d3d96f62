// Draws what is true of a patient, before any system has written it down. The pools are small, so that names and codes meet.

// `code` is specific, null, or one of the general codes.
export const GENERAL = ['UNK', '416098002'];
const SUBJECTS = {
  allergy: [['Penicillin', '7980'], ['Penicillin', 'UNK'], ['Strawberries', 'UNK'], ['Metamizole', '416098002'], ['Codeine', '416098002'], ['Latex', null], ['Amoxicillin', '7980']],
  denial: [['No known allergy', '716186003'], ['No known allergies', 'no-known-allergies'], ['NKDA', null]],
  problem: [['Protein C deficiency', 'D68.59'], ['Antithrombin deficiency', 'D68.59'], ['Dry skin', 'UNK'], ['Epilepsy', 'UNK'], ['Asthma', null], ['Homelessness', 'Z59.0']],
  medicine: [['Apixaban 5 mg', '1364445'], ['Apixaban 5 mg', '1364445'], ['Eliquis', '1364445'], ['Insulin, short-acting', '311034'], ['Insulin, long-acting', '847230'],
    ['Ramipril 5 mg', 'UNK'], ['Lithium 400 mg', 'UNK'], ['Heparin', null]],
  result: [['Sodium', '2951-2'], ['Sodium', '2951-2'], ['Sodium', '2955-3'], ['Lactate', '32693-4', 'Plasma'], ['Lactate', '32693-4', 'Ascites'], ['Troponin', '6598-7'],
    ['Troponin', '6598-7'], ['Digoxin level', 'UNK'], ['Lipase', 'UNK'], ['Glucose', null]],
};
const STATES = {
  allergy: ['active', 'active', 'active', 'severe', 'resolved', 'refuted', 'error'],
  denial: ['active'],
  problem: ['active', 'active', 'active', 'resolved', 'refuted', 'error'],
  medicine: ['active', 'active', 'active', 'reported', 'paused', 'stopped', 'stopped', 'completed', 'planned', 'forbidden', 'error'],
  result: ['normal', 'normal', 'high', 'critical', 'critical', 'unjudged', 'error'],
};
const KINDS = ['allergy', 'allergy', 'denial', 'problem', 'medicine', 'medicine', 'medicine', 'result', 'result', 'result', 'result'];
// How many days ago. Null is no date, and a negative number a date in the future.
const DAYS = [1, 1, 3, 20, 45, 100, 400, 1500, null, -13000];
export const FORMS = ['usCore', 'ukCore', 'ips', 'cda', 'xml', 'epic', 'eClinicalWorks', 'drChrono', 'nextGen'];

/** Return a function that picks one of some things, always the same ones for a seed (mulberry32). */
function picker(seed) {
  let state = seed;
  return (some) => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), state | 1);
    mixed ^= mixed + Math.imul(mixed ^ (mixed >>> 7), mixed | 61);
    return some[Math.floor((((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32) * some.length)];
  };
}

/**
 * Return the `facts` of a seed, and the `gap` of North, if it has one. Drawing is slow, so only some charts are drawn again with changes.
 * A fact's `number` is its own: it is in its reaction, dose, reason or value. `changed` says how many days ago it was last edited.
 */
export function storyOf(seed) {
  const pick = picker(seed);
  const focus = pick([KINDS, KINDS, ['result'], ['medicine'], ['allergy', 'denial', 'problem']]);
  const facts = Array.from({ length: pick([2, 4, 7, 10]) }, (_, place) => {
    const kind = pick(focus);
    const [[name, code, specimen], days] = [pick(SUBJECTS[kind]), pick(DAYS)];
    const form = pick(FORMS.filter((each) => each !== 'cda' || ['allergy', 'problem', 'medicine'].includes(kind)));
    return {
      kind, name, code, specimen, days, form, number: 711 + 13 * place, state: form === 'cda' ? 'active' : pick(STATES[kind]),
      changed: pick([null, 1, days > 0 ? days : 2]), hospital: pick(['North', 'South']),
    };
  });
  return { facts, gap: pick([null, null, null, null, 'silent', 'copying', 'of a later release']), isRedrawn: seed % 4 === 0 };
}
