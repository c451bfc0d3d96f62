// The consents that a delegate has granted for the patient. They end with the delegation, unless she signs them again.
import { toSign } from '../../js/account.js';
import { LETTERS, rawId } from '../../js/bytes.js';
import { commit, revoke } from '../../js/ledger.js';
import { day, words } from '../../words/words.js';
import { isStanding } from '../names.js';
import { sentence, span, terms } from '../provisions.js';
import { doing, h, say } from '../view.js';

/** @type {(rules: any[], delegate: string) => any[]} */
export const grantedBy = (rules, delegate) => rules.filter((rule) => rule.kind === 'consent' && rule.delegate === delegate && isStanding(rule));

/** @type {(rules: any[], delegates: { delegate: string }[]) => any[]} Those of former guardians, in their last 90 days. */
export const leftByGuardians = (rules, delegates) =>
  rules.filter((rule) => rule.signed_period && isStanding(rule) && !delegates.some(({ delegate }) => delegate === rule.delegate));

/** @type {(here: any, consents: any[]) => Promise<unknown>} */
export const revokeEach = ({ me, network }, consents) => Promise.all(consents.map(({ consent }) => revoke(me, network, rawId(LETTERS.consent, consent))));

/**
 * Show consents under a sentence, each with a button that makes it the patient's own.
 * @param {any} here
 * @param {string} lead
 * @param {any[]} consents
 */
export function keepable(here, lead, consents) {
  const signedPeriod = (/** @type {any} */ consent) => consent.signed_period ?? consent.provision.period;
  const label = (/** @type {any} */ { end }) => `${words('delegated.keep')}. ${end ? words('allowed.until', { day: day(end) }) : words('allowed.always')}`;
  const keep = (/** @type {any} */ consent) => doing(async () => {
    const { provision, uses, records_max: recordsMax } = consent;
    const period = signedPeriod(consent);
    say(words('app.signing'));
    await commit(here.me, here.network, 'consent.grant', { provision: toSign({ ...provision, period }), uses, patient: null, records_max: recordsMax, dated: null });
    await revokeEach(here, [consent]);
    await here.show();
    say(words('delegated.kept'));
  });
  // The agreement to take part in a study is not shown here, so it cannot be signed again.
  const row = (/** @type {any} */ consent) => h('div', { class: 'tight', 'data-delegated': consent.consent },
    h('p', {}, sentence(here, consent)), terms(here, consent), span(consent),
    !consent.provision.studies.length && h('button', { class: 'keep', onclick: keep(consent) }, label(signedPeriod(consent))));
  return consents.length > 0 && h('div', { class: 'card stack' }, h('p', {}, words(lead)), consents.map(row));
}
