// Share, in three steps: who; what and for how long; confirm. Only the last one signs.
//
// The address says who was chosen, so other pages link to the second step, and the browser's Back leads to the first.
// The last two steps are one form, so Back between them keeps the answers, and the third needs no connection.
import { words } from '../words/words.js';
import { categoriesOf, counted, namedKinds } from './names.js';
import { consentDone, otherChartsNote } from './own_charts.js';
import { whose } from './provisions.js';
import { AS_WANTED, USUAL } from './scope.js';
import { share } from './sharing/actions.js';
import { endQuestion, kindsQuestion } from './sharing/choices.js';
import { CHANGE } from './sharing/consents.js';
import { draftOf, previewOf, replacedFor } from './sharing/draft.js';
import { leaveOutQuestion } from './sharing/leave_out.js';
import { kindOf, nameOf, withoutCovered } from './sharing/recipients.js';
import { addressOf } from './sharing/sentences.js';
import { backLink, stepHead } from './sharing/steps.js';
import { aboutPerson, knownPeople, whoScreenOf } from './sharing/who.js';
import { doing, h, present, say } from './view.js';

// The same as LIST_LENGTH_MAX in caretrace/protocol/consent.py.
const RECORDS_MAX = 64;

/** @param {any} here */
export async function show(here) {
  const whoScreen = whoScreenOf(here.argument);
  if (whoScreen) return whoScreen(here);
  const prefix = [CHANGE, AS_WANTED].find((each) => here.argument.startsWith(each)) ?? '';
  return grantForm(here, here.argument.slice(prefix.length), prefix);
}

/**
 * The kinds with which the form begins: those of the `current` provisions, and those that somebody `wanted` to read.
 * An empty list of kinds means all, both in a provision and in the result.
 * @param {{ categories: string[] }[]} current
 * @param {string[]} wanted
 */
function initialKinds(current, wanted) {
  if (!current.length) return wanted.length ? wanted : USUAL;
  const shared = current.map(({ categories }) => categories);
  return shared.every((kinds) => kinds.length) ? [...new Set([...shared.flat(), ...wanted])] : [];
}

/**
 * The line below a recipient's name.
 * @param {any} here
 * @param {string} recipient
 */
function aboutLine({ names }, recipient) {
  const kind = kindOf(recipient);
  if (kind === 'person') return h('p', { class: 'soft' }, aboutPerson(names, recipient));
  return h('p', { class: 'soft' }, words(kind === 'team' ? 'letIn.team' : 'letIn.staff'));
}

/**
 * The second and the third step.
 * @param {any} here
 * @param {string} recipient
 * @param {string} prefix says from where she has come
 */
async function grantForm(here, recipient, prefix) {
  const { me, names, patient } = here;
  const [{ list, people, refusalsOf }, otherCharts] = await Promise.all([knownPeople(here, recipient), otherChartsNote(here)]);
  const who = nameOf(here, recipient);
  const kind = kindOf(recipient);
  const firstHead = stepHead(2, backLink(prefix === CHANGE ? addressOf(recipient) : '#let-in'));
  if (names.hasLeft(recipient)) {
    const hospital = names.hospital(names.memberOf(recipient));
    return [firstHead, h('h1', {}, who), h('p', { class: 'card apart' }, words('dormant.revoked', { hospital }))];
  }
  const current = withoutCovered(replacedFor(list, recipient)).map(({ provision }) => provision);
  const refusals = prefix === AS_WANTED ? refusalsOf(recipient) : [];
  const wantedKinds = [...new Set(refusals.flatMap(categoriesOf))];
  const wanted = [...new Set(refusals.map(({ record }) => record))];
  const fitsOneConsent = wanted.length > 0 && wanted.length <= RECORDS_MAX && refusals.every((line) => line.record && line.patient === patient);
  const onlyWanted = { label: words('letIn.wanted', { what: counted(refusals) }), hint: words('letIn.wantedKinds', { what: namedKinds(wantedKinds) }) };
  const what = kindsQuestion(initialKinds(current, wantedKinds), 'letIn.all', fitsOneConsent ? onlyWanted : null);
  const howLong = endQuestion(current.length === 1 ? current[0].period : undefined);
  const leftOut = kind === 'person' ? null : leaveOutQuestion(here, [...people.keys()]);

  async function next() {
    // Somebody has typed a code, and did not press the button below it: they must see whose it is.
    if (leftOut?.hasCode()) return leftOut.takeCode();
    const [categories, end] = [what.chosen(), howLong.chosen()];
    if (!categories || !end) return say(words(categories ? 'letIn.noDate' : 'letIn.noKind'), true);
    const records = what.isOnlyWanted() ? wanted : [];
    const draft = draftOf(list, { recipient, categories, records, endS: end.endS, without: leftOut?.chosen() ?? [] });
    confirming.replaceChildren(...present(confirmation(draft)));
    return turnTo(confirming);
  }

  /** @param {import('./sharing/draft.js').Draft} draft */
  function confirmation(draft) {
    const sign = doing(async () => {
      say(words('app.signing'));
      const warning = await share(here, draft.consent, draft.replaced);
      await here.go('allowed', recipient);
      say(warning || consentDone(here, 'letIn.done'), Boolean(warning));
    });
    /**
     * This button can lie where "Next" was. The second tap of a double tap must not sign.
     * @param {MouseEvent} pressed
     */
    const onclick = (pressed) => pressed.detail > 1 || sign(pressed);
    return [
      stepHead(3, h('button', { class: 'link back', 'data-back': true, onclick: () => turnTo(choosing) }, words('app.back'))),
      h('h1', { tabindex: '-1' }, words(kind === 'team' ? 'letIn.sureTeam' : 'letIn.sure', { who })),
      kind === 'person' && aboutLine(here, recipient),
      kind === 'team' && h('p', { class: 'soft' }, who),
      h('div', { id: 'preview' },
        patient !== me.did && h('p', { class: 'kind apart' }, whose(here, patient)),
        previewOf(here, list, draft, otherCharts)),
      h('button', { class: 'main wide', id: 'share-now', onclick }, words('letIn.sign')),
    ];
  }

  /** @param {HTMLElement} step */
  function turnTo(step) {
    say('');
    for (const each of [choosing, confirming]) each.hidden = each !== step;
    step.querySelector('h1')?.focus({ preventScroll: true });
    document.documentElement.scrollTop = 0;
  }

  const choosing = h('form', { class: 'step', id: 'grant', novalidate: true, onsubmit: doing(next) },
    firstHead, h('h1', { tabindex: '-1' }, who), aboutLine(here, recipient),
    what.fieldset, howLong.fieldset, leftOut?.fold,
    h('div', { class: 'step-end' }, h('button', { class: 'main wide', id: 'next' }, words('letIn.next'))));
  const confirming = h('div', { class: 'step', hidden: true });
  return [choosing, confirming];
}
