// Who may see my data: a sentence for each consent, and the way to take it back.
import { Account, isActivation, revokeCopies } from '../js/account.js';
import { LETTERS, parseDid, rawId, typedId } from '../js/bytes.js';
import { callOf, commit, endExclusion, noteMember, provision as provisionOf, revoke } from '../js/ledger.js';
import { get, getAll, HISTORY_MISSING, nowS } from '../js/node.js';
import { left } from '../js/outbox.js';
import { answerRequest, canAsk, wordsOfRequest } from '../js/requests.js';
import { day, listed, time, words, wordsWith } from '../words/words.js';
import { closing } from './close_file.js';
import { actorsOf, endOf, isStanding, isToRead } from './names.js';
import { consentNotice, formatScope } from './scope.js';
import { naming } from './naming.js';
import { consentDone, extendNewConsent, onlyThere, uncoveredNote } from './own_charts.js';
import { peopleOf, purposeWords, sentence, span, terms, whose } from './provisions.js';
import { studyCard } from './research.js';
import { areImagesClosed, staysSection } from './stays.js';
import { isSwitch, stateOf, TOPICS } from './topics.js';
import { doing, h, lead, menuItem, nothing, say, summary, sure as twice } from './view.js';

const RESEARCH = 'HRESCH';

export async function show(here) {
  const { me, names, patient } = here;
  // She must be able to end consents also while this fails.
  const loaded = await Account.load(here).catch(() => null);
  const account = loaded ?? new Account(here);
  const { activated } = account;
  const gap = !loaded && h('p', { class: 'card alarm' }, words('otherChart.unknown'));
  const consents = await (here.argument ? account.rules() : getAll(me, '/v1/consents', { patient }, 'consents', 'before'));
  const requests = await canAsk(me) ? await account.list('requests', { open: true }) : [];
  names.learn(requests.map((each) => ({ ...each, actor: each.practitioner })));
  await names.look(consents.flatMap(({ provision }) => peopleOf(provision)).concat(consents.flatMap((each) => each.paused_for ?? [])));
  const isOfTeams = consents.some(({ provision }) => provision.care_teams.length > 0);
  if (isOfTeams && here.offers('care-team')) await names.teams(patient);
  const { treatments, is_ground: isGround, exceptions = [] } = await account.treatments();
  if (here.argument) return [...await stopping(here, account, consents, treatments), gap];
  const [{ member, delegates = [] }, moved] = await Promise.all([get(me, `/v1/people/${patient}`), account.movedPractitioners()]);
  if (patient === me.did) await noteMember(me, member);
  await names.look(moved.map(({ practitioner }) => practitioner));
  const standing = [...treatments.map((each) => treatmentCard(here, each, consents)),
    ...consents.filter((each) => isStanding(each) && !TOPICS.some((topic) => isSwitch(each, topic))).map((consent) => card(here, consent, consents)),
    ...await withoutConsent(here, consents, delegates), ...(await Promise.all(activated.map((chart) => cardsOnlyOf(here, account, chart, consents)))).flat()];
  const past = consents.filter((consent) => !isStanding(consent));
  return [
    h('h1', {}, words('page.allowed')), lead(words('allowed.lead')), gap,
    moved.length > 0 && h('div', { class: 'stack' }, moved.map((each) => movedCard(here, each))),
    requests.length > 0 && h('div', { class: 'stack' }, await Promise.all(requests.map((each) => requestCard(here, account, each)))),
    h('p', { class: requests.length + moved.length > 0 ? 'row part' : 'row' },
      h('a', { class: 'button main', id: 'let-in', href: '#let-in' }, words('allowed.letIn')),
      h('a', { class: 'button', id: 'to-private', href: '#private' }, words('page.private'))),
    h('div', { class: 'stack part' },
      await openEmergencies(here, account), standing.length ? standing : nothing(words('allowed.none')), privateTopics(consents), uncoveredNote(here, activated)),
    isGround && staysSection(here, consents, exceptions),
    ways(here), patient !== me.did && noResearch(here, consents), past.length > 0 && pastCards(here, past), await closing(here, consents, activated),
  ];
}

async function cardsOnlyOf(here, account, chart, consents) {
  const own = (await account.rulesOnlyOf(chart)).filter(isStanding);
  await here.names.look(own.flatMap(({ provision }) => peopleOf(provision)));
  return own.length ? [h('h2', {}, words('otherChart.only', { hospital: here.names.hospital(chart.member) })), ...own.map((each) => card(here, each, [...consents, ...own]))] : [];
}

/** Who can read now because of an emergency. Somebody who only decides about consents may not know that. */
async function openEmergencies({ names, offers }, account) {
  const cases = offers('seen') ? await account.list('cases') : [];
  // The node judges by its last block, which may be old.
  const open = cases.filter(({ permits, until }) => permits && Date.parse(until) > nowS() * 1000);
  names.learn(open);
  return open.map(({ practitioner, until }) => h('section', { class: 'card alarm tight open-emergency' },
    h('p', {}, wordsWith('ways.inEmergency', { who: h('strong', {}, names.person(practitioner).name), time: time(until) })),
    h('p', {}, h('a', { href: '#seen' }, words('ways.emergency')))));
}

/** The exclusions of the switches have no cards, so their topics are named here. */
function privateTopics(consents) {
  const topics = TOPICS.filter((topic) => stateOf(topic, consents).isOn).map(({ name }) => words(`topic.${name}`));
  return topics.length > 0 && h('p', { class: 'card', id: 'private-now' }, words('ways.privateNow', { topics: listed(topics) }));
}

/** Only the patient can sign a research rule. Somebody who acts for them can exclude all research. */
function noResearch(here, consents) {
  const isAllResearch = ({ purposes, categories, tags, records, studies }) => String(purposes) === RESEARCH
    && ![categories, tags, records, studies].flat().length;
  const isExcluded = consents.some((each) => each.kind === 'exclusion' && isStanding(each) && isAllResearch(each.provision)
    && !actorsOf(each.provision).length);
  const exclude = doing(async () => {
    say(words('app.signing'));
    await excluding(here, { purposes: [RESEARCH] });
    await here.show();
    say(words('guardian.researchDone'));
  });
  return !isExcluded && h('div', { class: 'part' }, twice('no-research', words('guardian.research'), words('guardian.researchSure'), exclude));
}

/** The other pages of Sharing. */
function ways({ offers }) {
  const pages = ['care-team', 'research'].filter(offers);
  return pages.length > 0 && h('ul', { class: 'card menu part' }, pages.map((page) => menuItem(page, words(`ways.${page}`))));
}

const helperKey = (did, consents) => (consents.some((each) => each.kind === 'exclusion' && isStanding(each) && each.provision.practitioners.includes(did))
  ? 'allowed.helperPart' : 'allowed.helper');

/** What has ended, to unfold. Who ended it stands in the trail. */
function pastCards(here, past) {
  const place = h('div', { class: 'stack' });
  const found = summary(words('allowed.past', { count: past.length }), place);
  found.addEventListener('toggle', doing(async () => {
    if (!place.childElementCount) place.append(...await Promise.all(past.map((consent) => pastCard(here, consent))));
  }));
  return found;
}

/** What lets one person read, to take it back; afterwards that it is over, and what to do next. */
async function stopping(here, account, consents, treatments) {
  const { names, argument: did } = here;
  await names.look([did]);
  const theirs = names.allowing(did, consents);
  const exclusions = names.excluding(did, consents);
  const granted = theirs.filter(isStanding);
  const treating = treatments.filter(({ member, status }) => member === names.memberOf(did) && status !== 'excluded' && !exclusions.length);
  const standing = [...granted.map((consent) => card(here, consent, consents, true)), ...treating.map((each) => treatmentCard(here, each, consents))];
  const isAmongOthers = treating.length > 0 || granted.some(({ provision }) => String(actorsOf(provision)) !== did);
  const places = { who: names.person(did).name, count: standing.length };
  const all = h('a', { href: '#allowed' }, words('stop.all'));
  if (standing.length) {
    return [
      h('h1', {}, words('stop.title', places)), lead(words('stop.by', places)),
      h('div', { class: 'stack' }, standing, isAmongOthers && onlyThisPerson(here, did)), h('p', { class: 'part' }, all),
    ];
  }
  const { delegates = [] } = await get(here.me, `/v1/people/${here.patient}`);
  if (delegates.some(({ delegate, scopes }) => delegate === did && scopes.includes('read'))) {
    return [
      h('h1', {}, words('stop.title', places)), lead(words(helperKey(did, consents), places)),
      h('p', { class: 'row' }, here.patient === here.me.did && h('a', { class: 'button main', href: '#helpers' }, words('page.helpers'))),
      h('p', {}, all),
    ];
  }
  const cases = here.offers('seen') ? await account.list('cases') : [];
  const emergency = cases.find((each) => each.practitioner === did && each.permits);
  return [
    h('h1', {}, words('stop.over', places)),
    lead(emergency ? words('stop.emergency', { time: time(emergency.until) }) : words('stop.none')),
    h('div', { class: 'stack', id: 'stopped' }, exclusions.length ? exclusions.map((each) => card(here, each, consents))
      : await Promise.all(theirs.slice(0, 1).map((consent) => pastCard(here, consent)))),
    h('p', { class: 'part row' }, here.offers('seen') && h('a', { class: 'button main', href: '#seen' }, words('page.seen')),
      !exclusions.length && h('a', { class: 'button', href: `#let-in/${encodeURIComponent(did)}` }, words('stop.again'))),
    h('p', {}, all),
  ];
}

/** Exclude some people or hospitals from reading, except in an emergency. */
const excluding = ({ me, network, patient }, actors) => commit(me, network, 'consent.exclude', {
  provision: provisionOf({ effect: 'deny', ...actors }), emergency: false, patient: patient === me.did ? null : parseDid(patient), dated: null,
});

/** Stop one person, and keep the consents that also let others read. */
function onlyThisPerson(here, did) {
  const { me, network, patient, names } = here;
  const who = names.person(did).name;
  const exclude = doing(async () => {
    say(words('app.signing'));
    await excluding({ me, network, patient }, { practitioners: [parseDid(did)] });
    await here.show();
    say(words('stop.excluded'));
  });
  return h('section', { class: 'card stack' }, h('h2', {}, words('stop.only')), h('p', {}, words('stop.onlyHint', { who })),
    patient !== me.did && h('p', {}, whose(here, patient)), twice('only-them', words('stop.exclude'), words('stop.excludeSure'), exclude));
}

/** Who may read beside those whom a consent names: people who act for the patient, and studies that follow their rule. */
async function withoutConsent({ me, names, patient }, consents, delegates) {
  const { rule, studies, sealed } = await get(me, `/v1/research/${patient}`).catch((error) => {
    if (error.status === 403) return { rule: null, studies: [] }; // For who only decides about consents.
    throw error;
  });
  const guardians = delegates.filter(({ attested_by: by = [], until }) => by.length > 0 && !isActivation(until)).map(({ delegate }) => delegate);
  const readers = delegates.filter(({ scopes }) => scopes.includes('read')).map(({ delegate }) => delegate);
  const helpers = readers.filter((did) => did !== me.did || guardians.includes(did));
  const keyOf = (did) => (did === me.did ? 'guardian.you' : guardians.includes(did) ? 'guardian.other' : helperKey(did, consents));
  await names.look(helpers);
  const standing = consents.filter((each) => each.kind === 'consent' && isStanding(each));
  const granted = standing.flatMap(({ provision }) => provision.studies);
  const ids = new Set([...studies.map(({ study }) => study), ...granted]);
  const described = await Promise.all([...ids].map((study) => get(me, `/v1/studies/${study}`)));
  const isInResearch = rule?.status === 'set' || studies.length > 0;
  // Only the node of the patient's own hospital can open a sealed rule, and count its studies.
  const research = sealed && !sealed.opened
    ? words('allowed.research_sealed', { hospital: names.hospital(sealed.member) })
    : words('allowed.research', { count: studies.length });
  return [
    ...helpers.map((did) => h('article', { class: 'card stack' },
      h('p', {}, wordsWith(keyOf(did), { who: h('strong', {}, names.person(did).name) })),
      patient === me.did && h('p', {}, h('a', { href: '#helpers' }, words('page.helpers'))))),
    ...(isInResearch ? [h('p', { class: 'card' }, research)] : []),
    ...described.filter(({ status }) => status === 'open' || status === 'approved').map((study) => studyCard(names, study, standing)),
  ];
}

/** A hospital that has declared a treatment, and the way to object: an exclusion of everybody there. */
function treatmentCard(here, { member, status, reason, start, end }, consents) {
  const { me, names, patient } = here;
  const [hospital, contact] = [names.hospital(member), names.contact(member)];
  const actions = h('div', { class: 'stack' });
  async function exclude() {
    say(words('app.signing'));
    // Once it is signed, this button cannot keep anything.
    keep.hidden = true;
    await excluding({ me, network: here.network, patient }, { members: [member] }).finally(() => { keep.hidden = false; });
    await here.show();
    say(words('treatment.objected', { hospital }));
  }
  const sure = h('button', { class: 'grave sure', 'aria-describedby': `warning-${member}`, onclick: doing(exclude) }, words('treatment.sure'));
  const keep = h('button', { onclick: () => { offer(); first.focus(); } }, words('treatment.keep'));
  const first = h('button', { class: 'object', onclick: () => {
    actions.replaceChildren(h('p', { id: `warning-${member}` }, words('treatment.warning', { hospital })), h('div', { class: 'row' }, sure, keep));
    sure.focus();
  } }, words('treatment.object'));
  const offer = () => actions.replaceChildren(h('div', { class: 'row' }, first));
  offer();
  const isExcluded = status === 'excluded';
  return h('article', { class: 'card stack', 'data-treatment': member },
    h('div', { class: 'tight' },
      h('p', {}, wordsWith(isExcluded ? 'treatment.excluded' : 'treatment.may', { hospital: h('strong', {}, hospital) })),
      !isExcluded && h('p', {}, words(areImagesClosed(consents, member) ? 'stays.opensUsual' : 'stays.opensAll')),
      h('p', { class: 'soft' }, words('treatment.span', { reason: words(`treatment.${reason}`), start: day(start), end: day(end) })),
      reason === 'inpatient' && h('p', { class: 'soft' }, words('stays.prolonged')),
      contact && h('p', { class: 'soft' }, words('treatment.ask', { contact }))),
    !isExcluded && actions);
}

/** Somebody has changed hospital. Whatever names them sleeps until the patient agrees. */
function movedCard(here, { practitioner, member, before, scopes, charts }) {
  const { me, network, names, patient } = here;
  const places = { who: names.person(practitioner).name, hospital: names.hospital(member), before: names.hospital(before) };
  const follow = doing(async () => {
    say(words('app.signing'));
    await Promise.all(charts.map((chart) => commit(me, network, 'consent.follow', {
      practitioner: parseDid(practitioner), member, patient: chart === me.did ? null : parseDid(chart),
    })));
    await here.show();
    say(words('moved.done', places));
  });
  return h('article', { class: 'card stack request', 'data-moved': practitioner },
    h('div', { class: 'tight' }, h('p', {}, h('strong', {}, words('moved.ask', places))), h('p', {}, words('moved.sleeps', places)),
      scopes.length > 0 && h('p', {}, words('moved.helper', places)), patient !== me.did && h('p', {}, whose(here, patient))),
    h('div', { class: 'row' }, h('button', { class: 'main yes', onclick: follow }, words('moved.yes'))));
}

/** Somebody asks to be let in: what for, in their own words, and the two answers. */
async function requestCard(here, account, request) {
  const { me, network, names } = here;
  // Who acts for the patient cannot open what was sealed to the patient. The patient's hospital can.
  const said = await wordsOfRequest(me, network, request) ?? request.words;
  const person = names.person(request.practitioner);
  const answer = (isGranted) => doing(async () => {
    say(words('app.signing'));
    const proof = await answerRequest(me, network, request, isGranted);
    const warning = isGranted && await extendNewConsent(here, proof);
    await here.show();
    say(warning || (isGranted ? consentDone(here, 'ask.granted') : words('ask.declined')), Boolean(warning));
  });
  const { categories, until } = request;
  const places = { who: h('strong', {}, person.name), what: formatScope(categories), day: day(until) };
  return h('article', { class: 'card stack request', 'data-request': request.request },
    h('div', { class: 'tight' }, h('p', {}, wordsWith(categories.length ? 'ask.some' : 'ask.all', places)),
      h('p', { class: 'soft' }, person.about), h('p', {}, purposeWords([request.purpose])), h('p', { class: 'soft' }, consentNotice(request.purpose)),
      onlyThere(here, account, request), here.patient !== me.did && h('p', {}, whose(here, here.patient))),
    said && h('blockquote', {}, said),
    h('div', { class: 'row' }, h('button', { class: 'main yes', onclick: answer(true) }, words('seen.allow')),
      h('button', { class: 'no', onclick: answer(false) }, words('app.no'))));
}

/** Who could read, until when, and who ended it. */
async function pastCard(here, consent) {
  const { names } = here;
  const places = { time: time(endOf(consent)) };
  const ender = consent.ended && await enderOf(here, consent);
  const how = !consent.ended ? 'past.expired' : ender === here.me.did ? 'past.byYou' : ender ? 'past.by' : 'past.until';
  return h('article', { class: 'card tight', 'data-past': consent.consent }, h('p', {}, sentence(here, consent)),
    h('p', { class: 'soft' }, words(how, ender ? { ...places, who: names.person(ender).name } : places)), terms(here, consent));
}

/** Who ended a consent, from the patient's trail; null for those who may not see it, and where it is no longer kept. */
async function enderOf({ me, names, patient, offers }, { consent, ended }) {
  if (!offers('seen')) return null;
  const { entries } = await get(me, `/v1/audit/patients/${patient}`, { from: ended, to: ended }).catch((error) => {
    if (error.code === HISTORY_MISSING) return { entries: [] };
    throw error;
  });
  const line = entries.find((each) => each.consent === consent);
  if (line) names.learn([line]);
  return line?.actor ?? null;
}

/** What the patient's other consents and exclusions change about a consent: a sentence about it alone would mislead. */
function despite({ names }, consent, consents) {
  const leftOut = consent.provision.provisions.flatMap(peopleOf).filter((did) => names.isLeftOut(did, consent.provision));
  const reading = leftOut.filter((did) => names.allowing(did, consents).some(isStanding));
  const hasExclusions = consents.some((each) => each.kind !== 'consent' && isStanding(each) && isToRead(each.provision));
  return [
    reading.map((did) => h('p', {}, words('allowed.stillReads', { who: names.person(did).name }), ' ',
      h('a', { href: `#allowed/${encodeURIComponent(did)}` }, words('seen.stop')))),
    hasExclusions && h('p', { class: 'soft' }, words('allowed.exclusionsWin')),
  ];
}

/** What a delegate has signed outlasts their rights, so the patient must be able to tell it from their own decisions. */
function decidedBy({ me, names }, { delegate, time: signed }) {
  return words(delegate === me.did ? 'allowed.byYou' : 'allowed.byDelegate', { who: names.person(delegate).name, day: day(signed) });
}

/** A consent or an exclusion that is valid, and the way to take it back. `isAsked`: somebody has chosen to stop it, and confirms it here. */
function card(here, consent, consents, isAsked = false) {
  const { provision, kind, paused_for: paused = [] } = consent;
  const actions = h('div', { class: 'row' });
  const [unnamed] = provision.practitioners.filter((did) => here.names.isUnnamed(did));
  const sure = h('button', { class: 'grave sure', onclick: doing(takeBack) }, words(consent.kind === 'exclusion' ? 'allowed.liftSure' : 'allowed.sure'));
  const keep = h('button', { onclick: () => { actions.replaceChildren(first); first.focus(); } }, words('allowed.keep'));
  const first = h('button', { class: 'take-back', onclick: () => { actions.replaceChildren(sure, keep); sure.focus(); } },
    words(consent.kind === 'exclusion' ? 'allowed.lift' : 'allowed.takeBack'));
  async function takeBack() {
    say(words('app.signing'));
    // Once it is signed, this button cannot keep anything.
    keep.hidden = true;
    const ending = kind === 'consent' ? revoke(here.me, here.network, rawId(LETTERS.consent, consent.consent))
      : endExclusion(here.me, here.network, rawId(LETTERS.exclusion, consent.consent));
    await ending.finally(() => { keep.hidden = false; });
    // If this fails, the page shows the copy until its hospital has revoked it.
    if (kind === 'consent') await revokeCopies(here).catch(() => null);
    await here.show();
    say(words(kind === 'consent' ? 'allowed.takenBack' : 'allowed.lifted'));
  }
  const isTakenBack = left(here.me).map(callOf)
    .some(({ method, args }) => method.endsWith('.revoke') && typedId(LETTERS.consent, args.consent) === consent.consent);
  if (isTakenBack) actions.append(h('p', { class: 'taken-back' }, h('strong', {}, words('allowed.notYet'))));
  else actions.append(...(isAsked ? [sure, keep] : [first]));
  return h('article', { class: 'card stack', 'data-consent': consent.consent },
    h('div', { class: 'tight' }, h('p', {}, sentence(here, consent)), terms(here, consent), span(consent),
      consent.delegate && h('p', { class: 'soft' }, decidedBy(here, consent)),
      paused.map((did) => h('p', { class: 'paused' }, h('strong', {}, words('moved.paused', { who: here.names.person(did).name })))),
      kind === 'consent' ? despite(here, consent, consents)
        : isToRead(provision) && h('p', { class: 'soft' }, words(consent.emergency ? 'allowed.evenThen' : 'allowed.butThen'))),
    actions, unnamed && naming(here, unnamed));
}
