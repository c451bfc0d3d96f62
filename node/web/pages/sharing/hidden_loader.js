// Loads the code that names hidden letters and entries only for a patient who has some.

/**
 * The letters and entries that some exclusions hide, or have hidden, each with its name.
 * @param {any} here
 * @param {import('../../js/account.js').Rule[]} rules
 */
export async function loadHiddenThings(here, rules) {
  if (!rules.some(({ kind, provision }) => kind === 'exclusion' && provision.records.length)) return [];
  return (await import('../records/hidden_names.js')).namedThings(here, rules);
}
