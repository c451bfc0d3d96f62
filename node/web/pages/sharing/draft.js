// What the form would sign, and its preview. The words come from the provision itself, so they cannot differ from it.
import { isCopyable } from '../../js/account.js';
import { LETTERS, parseDid, rawId } from '../../js/bytes.js';
import { provision } from '../../js/ledger.js';
import { words, wordsWith } from '../../words/words.js';
import { isToRead } from '../names.js';
import { fromSigned, treatingAt } from '../provisions.js';
import { factList } from '../rows.js';
import { missesAlerts } from '../scope.js';
import { h } from '../view.js';
import { consentFacts } from './consents.js';
import { exceptionsOf, isChangeable, kindOf, withoutCovered } from './recipients.js';
import { exclusionNote, groundsNote, openedNote, ruleLines } from './sentences.js';
import { caution, notice } from './steps.js';

/**
 * @typedef {import('../../js/account.js').Rule} Rule
 * @typedef {import('./access_list.js').AccessList} AccessList
 * @typedef {{ recipient: string, consent: Rule, replaced: Rule[] }} Draft
 */

/**
 * The consents that a new choice for a recipient replaces.
 * @param {AccessList} list
 * @param {string} recipient
 */
export const replacedFor = (list, recipient) => list.consentsTo(recipient).filter((consent) => isChangeable(consent, list.account.charts[0]));

/**
 * @param {AccessList} list
 * @param {{ recipient: string, categories: string[], records?: string[], endS: number | null, without: string[] }} chosen
 * @returns {Draft}
 */
export function draftOf(list, { recipient, categories, records = [], endS, without }) {
  const kind = kindOf(recipient);
  /** @type {any} */
  const stated = { purposes: ['TREAT'], categories, records: records.map((id) => rawId(LETTERS.record, id)), until: endS };
  if (kind === 'person') stated.practitioners = [parseDid(recipient)];
  else if (kind === 'team') stated.careTeams = [rawId(LETTERS.team, recipient)];
  else stated.roles = treatingAt(recipient);
  if (kind !== 'person') stated.without = without.map((did) => parseDid(did));

  const earlier = replacedFor(list, recipient);
  const { charts } = list.account;
  /** @type {Rule} */
  const consent = { consent: '', kind: 'consent', status: 'active', provision: fromSigned(provision(stated)), charts, copies: [] };
  // The exceptions of the earlier consents are kept, so that a change opens nothing that she had left out.
  consent.provision.provisions = exceptionsOf([...earlier, consent]);
  // A consent reaches the account's other charts by copies. One that names a care team or records cannot be copied.
  if (!isCopyable(consent.provision)) consent.charts = charts.slice(0, 1);
  // Single records are added to what the recipient has.
  return { recipient, consent, replaced: records.length ? [] : earlier };
}

/**
 * The facts of a draft, and below them all that she must know before she signs it.
 * @param {any} here
 * @param {AccessList} list
 * @param {Draft} draft
 * @param {HTMLElement | null} otherCharts names the charts that the consent does not reach
 */
export function previewOf(here, list, draft, otherCharts) {
  const { recipient, consent } = draft;
  const { categories } = consent.provision;
  const facts = consentFacts(here, list, recipient, consent);
  facts.splice(-1, 0, [words('about.alsoSees'), words('letIn.contactFacts')], [words('about.for'), words('letIn.purpose')]);
  const grounds = groundsNote(here, list, recipient);
  const hideLink = h('a', { href: '#hide' }, words('letIn.hideThem'));
  return [
    factList(facts, { 'data-draft': true }),
    cautionsOf(here, list, draft).filter(Boolean).map(caution),
    otherCharts,
    categories.includes('document') && !categories.includes('genetics') && notice('info', words('letIn.geneticLetters')),
    draft.replaced.length > 0 && notice('info', words('letIn.replaces')),
    grounds && notice('info', grounds),
    list.isTreatmentGround && notice('hospital', words('stays.besideConsent'), { id: 'in-stays' }),
    notice('info', wordsWith('letIn.sensitiveUnless', { hideThem: hideLink })),
    notice('hand', words('letIn.canStop')),
  ];
}

/**
 * The ways in which a draft would give more or less than she may think.
 * @param {any} here
 * @param {AccessList} list
 * @param {Draft} draft
 */
function cautionsOf(here, list, { recipient, consent, replaced }) {
  const { me, names, patient } = here;
  // `lost` are the charts that only a replaced consent covers. The recipient could no longer read them.
  const staying = list.consentsTo(recipient).filter((other) => !replaced.includes(other) && isToRead(other.provision));
  const covered = [consent, ...staying].flatMap(({ charts }) => charts);
  const lost = [...new Set(replaced.flatMap(({ charts }) => charts))].filter((chart) => !covered.includes(chart));
  return [
    list.blocksOf(recipient).length > 0 && exclusionNote(here, list, recipient),
    missesAlerts(consent.provision.categories) && words('letIn.missesAlerts'),
    openedNote(here, list, recipient, consent.provision),
    lost.length > 0 && words('letIn.loses', { hospitals: names.hospitals(list.hospitalsOf(lost)) }),
    // A delegate does not learn where else the patient has been treated.
    replaced.length > 0 && patient !== me.did && words('letIn.mayLose'),
    staying.length > 0 && [words('letIn.stays'), withoutCovered(staying).map((other) => ruleLines(here, list, other))],
  ];
}
