// What somebody has signed and is not yet in force: shown on top of every page, until the ledger has decided.
import { encodeDid } from '../js/bytes.js';
import { stopSending } from '../js/given_up.js';
import { callOf, isSignedAgain } from '../js/ledger.js';
import { nowS } from '../js/node.js';
import { change, isStored } from '../js/outbox.js';
import { listed, time, words } from '../words/words.js';
import { namedKinds } from './names.js';
import { fromSigned, named, peopleOf, span, terms, whose } from './provisions.js';
import { doing, h, say } from './view.js';

const KINDS = {
  revoke: 'waiting.takeBack', stop: 'waiting.takeBack', end_exclusion: 'waiting.lift', answer: 'waiting.answer', change_care_team: 'waiting.team',
  delegate: 'waiting.helper', end_delegation: 'waiting.noHelper', set_recovery: 'waiting.recovery',
  object_to_recovery: 'waiting.objection', emergency: 'waiting.emergency', review: 'waiting.verdict', take_back: 'waiting.copy',
};

/** The consent or exclusion that a call would make, and whose it is; null for other calls. */
function consentIn({ me }, entry) {
  const { method, args } = callOf(entry);
  const made = { 'consent.grant': args, 'consent.exclude': args, 'consent.answer': args.grant }[method];
  if (!made) return null;
  const { provision, patient } = made;
  const kind = method === 'consent.exclude' ? 'exclusion' : 'consent';
  return { kind, provision: fromSigned(provision), patient: patient ? encodeDid(patient) : me.did };
}

/** The people whom a call names, as DIDs. */
export function peopleIn(here, entry) {
  const consent = consentIn(here, entry);
  if (consent) return peopleOf(consent.provision);
  const { method, args } = callOf(entry);
  const keys = { change_care_team: args.joining, delegate: [args.delegate], set_recovery: args.parties };
  return (keys[method.split('.')[1]] ?? []).map((key) => encodeDid(key));
}

function described(here, entry, consent) {
  const { method, args } = callOf(entry);
  if (!consent) {
    const people = peopleIn(here, entry).map((did) => here.names.person(did).name);
    return [h('p', {}, words(KINDS[method.split('.')[1]] ?? 'waiting.other'), people.length > 0 && ` (${listed(people)})`),
      method === 'consent.change_care_team' && h('p', {}, whose(here, args.patient ? encodeDid(args.patient) : here.me.did))];
  }
  const { kind, provision, patient } = consent;
  const who = listed(named(here, provision));
  // Only the switches of "Keep private" name nobody.
  if (!who) return [h('p', {}, words('waiting.private')), h('p', {}, whose(here, patient))];
  return [
    h('p', {}, words(kind === 'consent' ? 'waiting.grant' : 'waiting.exclusion', { who }),
      provision.categories.length > 0 && ` (${namedKinds(provision.categories)})`),
    terms(here, consent), span(consent), h('p', {}, whose(here, patient)),
  ];
}

/** A card for a call that waits. `finish` carries it out, after its signer has agreed to sign it again. */
export function card(here, entry, finish) {
  const { key, isAsked, signedS } = entry;
  const consent = consentIn(here, entry);
  const isOver = isAsked && (consent?.provision.period.end ?? Infinity) <= nowS() * 1000;
  // The card may be out of sight of the button that was pressed.
  if (document.getElementById('said')?.textContent === words('app.signing')) say(words('waiting.slow'));
  const giveUp = h('button', { class: 'give-up', onclick: doing(() => {
    stopSending(here.me, key);
    say(words(isAsked ? 'waiting.declined' : 'waiting.givenUp', { time: time(entry.untilS * 1000) }));
  }) }, words(isOver ? 'app.close' : isAsked ? 'app.no' : 'waiting.giveUp'));
  const agree = h('button', { class: 'main sign-again', onclick: doing(() => {
    change(key, { isAsked: false });
    return finish(entry, true);
  }) }, words('waiting.yes'));
  const next = isOver ? 'waiting.over' : isAsked ? 'waiting.asked'
    : !isStored() ? 'waiting.keepOpen' : isSignedAgain(entry) ? 'waiting.goesOn' : 'waiting.briefly';
  return h('article', { class: 'card alarm stack', 'data-waiting': key },
    h('div', { class: 'tight' }, h('p', { class: 'kind' }, words(isAsked ? 'waiting.not' : 'waiting.notYet')),
      described(here, entry, consent),
      h('p', { class: 'soft' }, words(next, { time: time(signedS * 1000) }))),
    h('div', { class: 'row' }, isAsked && !isOver && agree, giveUp));
}
