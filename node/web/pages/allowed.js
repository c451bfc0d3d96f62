// Who may see my data: a card for each recipient, and for every other ground.
import { isActivation } from '../js/account.js';
import { LETTERS, parseDid, rawId } from '../js/bytes.js';
import { commit, endExclusion, noteMember, provision as provisionOf } from '../js/ledger.js';
import { get, HISTORY_MISSING } from '../js/node.js';
import { answerRequest, canAsk, wordsOfRequest } from '../js/requests.js';
import { day, listed, time, words, wordsWith } from '../words/words.js';
import { closing } from './close_file.js';
import { actorsOf, endOf, isStanding, isToRead } from './names.js';
import { consentNotice, formatScope } from './scope.js';
import { naming } from './naming.js';
import { consentDone, extendNewConsent, onlyThere, otherChartLines, uncoveredNote } from './own_charts.js';
import { purposeWords, sentence, terms, whose } from './provisions.js';
import { studyCard } from './research.js';
import { AccessList } from './sharing/access_list.js';
import { loadLastReads, recipientCard } from './sharing/card.js';
import { kindOf } from './sharing/recipients.js';
import { exclusionNote, nameOf, openedNote, ruleLines } from './sharing/sentences.js';
import { areImagesClosed, staysSection } from './stays.js';
import { isSwitch, stateOf, TOPICS } from './topics.js';
import { doing, h, lead, menuItem, nothing, say, summary, sure as twice } from './view.js';

const RESEARCH = 'HRESCH';

export async function show(here) {
  const { me, names, patient } = here;
  const list = await AccessList.load(here);
  const { account, member, delegates, treatments, ownRules: consents } = list;
  const { activated } = account;
  const gap = !list.isComplete && h('p', { class: 'card alarm' }, words('otherChart.unknown'));
  if (here.argument) return [...await stopping(here, list, here.argument), gap];
  const lastReads = loadLastReads(here, list);
  const requests = await canAsk(me) ? await account.list('requests', { open: true }) : [];
  names.learn(requests.map((each) => ({ ...each, actor: each.practitioner })));
  const moved = await account.movedPractitioners();
  if (patient === me.did) await noteMember(me, member);
  await names.look(moved.map(({ practitioner }) => practitioner));
  const hasSwitch = (rule) => consents.includes(rule) && TOPICS.some((topic) => isSwitch(rule, topic));
  const exclusions = list.rules.filter((rule) => rule.kind === 'exclusion' && isStanding(rule) && !hasSwitch(rule));
  const standing = [...treatments.map((each) => treatmentCard(here, each, consents)),
    ...list.recipients.map((recipient) => recipientCard(here, list, recipient, lastReads)),
    ...exclusions.map((exclusion) => exclusionCard(here, list, exclusion)), ...await withoutConsent(here, consents, delegates),
    ...list.addedChartGuardians.map((guardian) => guardianCard(here, guardian))];
  const past = list.rules.filter((consent) => !isStanding(consent));
  return [
    h('h1', {}, words('page.allowed')), lead(words('allowed.lead')), gap,
    moved.length > 0 && h('div', { class: 'stack' }, moved.map((each) => movedCard(here, each))),
    requests.length > 0 && h('div', { class: 'stack' }, await Promise.all(requests.map((each) => requestCard(here, list, each)))),
    h('p', { class: requests.length + moved.length > 0 ? 'row part' : 'row' },
      h('a', { class: 'button main', id: 'let-in', href: '#let-in' }, words('allowed.letIn')),
      h('a', { class: 'button', id: 'to-private', href: '#private' }, words('page.private'))),
    h('div', { class: 'stack part' },
      list.unblockedEmergencies.map((each) => emergencyCard(here, each)),
      standing.length ? standing : nothing(words('allowed.none')), privateTopics(consents), uncoveredNote(here, activated)),
    list.isTreatmentGround && staysSection(here, consents, list.standingExceptions),
    ways(here), patient !== me.did && noResearch(here, consents), past.length > 0 && pastCards(here, past), await closing(here, consents, activated),
  ];
}

/** Who can read now because of an emergency. */
function emergencyCard({ names }, { practitioner, until }) {
  return h('section', { class: 'card alarm tight open-emergency' },
    h('p', {}, wordsWith('ways.inEmergency', { who: h('strong', {}, names.person(practitioner).name), time: time(until) })),
    h('p', {}, h('a', { href: '#seen' }, words('ways.emergency'))));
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

/** All that lets one recipient read, each with the way to end it; or that nothing does. Stop leads here as its confirmation. */
async function stopping(here, list, recipient) {
  const { me, names, patient } = here;
  const isPerson = kindOf(recipient) === 'person';
  if (isPerson) await names.lookAgain([recipient]);
  if (kindOf(recipient) === 'team' && here.offers('care-team')) await names.teams(patient);
  const places = { who: nameOf(here, recipient) };
  const grounds = list.otherGrounds(recipient);
  const blocks = list.blocksOf(recipient);
  const own = list.consentsTo(recipient).length > 0 && recipientCard(here, list, recipient);
  const elsewhere = patient !== me.did ? [words('stop.oneChart')] : list.isComplete ? await otherChartLines(here, ['emptied', 'unclaimed']) : [];
  const end = [elsewhere.map((line) => h('p', { class: 'part' }, line)), h('p', { class: 'part' }, h('a', { id: 'all-sharing', href: '#allowed' }, words('stop.all')))];
  if (list.mayRead(recipient)) {
    const isAmongOthers = grounds.some(({ kind }) => kind === 'consent' || kind === 'treatment')
      || list.consentsTo(recipient).some(({ provision }) => actorsOf(provision).length > 1);
    return [
      h('h1', {}, words(own ? 'stop.title' : isPerson ? 'stop.still' : 'stop.someStill', places)), lead(words('stop.by', { count: grounds.length + Boolean(own) })),
      h('div', { class: 'stack' }, own, grounds.flatMap((ground) => groundCard(here, list, ground)), isPerson && isAmongOthers && onlyThisPerson(here, recipient)), end,
    ];
  }
  if (list.hasPendingGrant(recipient)) return [h('h1', {}, words('stop.pending', places)), lead(words('stop.pendingHint')), end];
  const last = list.lastEnded(recipient);
  const over = list.isComplete && !elsewhere.length ? 'stop.over' : 'stop.overHere';
  const [title, explanation] = list.seesEmergencies ? [over, 'stop.none'] : ['stop.onlyEmergency', 'stop.emergencyUnknown'];
  return [
    h('h1', {}, words(title, places)), lead(words(explanation)),
    !blocks.length && h('p', { class: 'soft' }, words('stop.otherDevice')),
    h('div', { class: 'stack', id: 'stopped' }, blocks.map((each) => exclusionCard(here, list, each)), own, !blocks.length && last && await pastCard(here, last)),
    h('p', { class: 'part row' }, here.offers('seen') && h('a', { class: 'button main', href: '#seen' }, words('page.seen')),
      !blocks.length && h('a', { class: 'button', href: `#let-in/${encodeURIComponent(recipient)}` }, words('stop.again'))),
    end,
  ];
}

function groundCard(here, list, { kind, holder, entry }) {
  if (kind === 'consent') return recipientCard(here, list, holder);
  if (kind === 'treatment') return treatmentCard(here, entry, list.ownRules);
  if (kind === 'emergency') return emergencyCard(here, entry);
  const guardianships = list.addedChartGuardians.filter(({ did }) => did === holder);
  if (guardianships.length) return guardianships.map((guardian) => guardianCard(here, guardian));
  return helperCard(here, holder, helperKey(holder, list.ownRules));
}

const guardianCard = ({ names }, { did, member }) => h('article', { class: 'card' },
  h('p', {}, wordsWith('allowed.guardianThere', { who: h('strong', {}, names.person(did).name), hospital: names.hospital(member) })));

const helperCard = ({ me, names, patient }, did, key) => h('article', { class: 'card stack' },
  h('p', {}, wordsWith(key, { who: h('strong', {}, names.person(did).name) })),
  patient === me.did && h('p', {}, h('a', { href: '#helpers' }, words('page.helpers'))));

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
async function withoutConsent(here, consents, delegates) {
  const { me, names, patient } = here;
  const { rule, studies, sealed } = await get(me, `/v1/research/${patient}`).catch((error) => {
    if (error.status === 403) return { rule: null, studies: [] }; // For who only decides about consents.
    throw error;
  });
  const guardians = delegates.filter(({ attested_by: by = [], until }) => by.length > 0 && !isActivation(until)).map(({ delegate }) => delegate);
  const readers = delegates.filter(({ scopes }) => scopes.includes('read')).map(({ delegate }) => delegate);
  const helpers = readers.filter((did) => did !== me.did || guardians.includes(did));
  const keyOf = (did) => (did === me.did ? 'guardian.you' : guardians.includes(did) ? 'guardian.other' : helperKey(did, consents));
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
    ...helpers.map((did) => helperCard(here, did, keyOf(did))),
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
async function requestCard(here, list, request) {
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
      openedNote(here, list, request.practitioner, { categories }), exclusionNote(here, list, request.practitioner),
      onlyThere(here, list.account, request), here.patient !== me.did && h('p', {}, whose(here, here.patient))),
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
async function enderOf({ me, names, offers }, { consent, ended, charts: [patient] }) {
  if (!offers('seen')) return null;
  const { entries } = await get(me, `/v1/audit/patients/${patient}`, { from: ended, to: ended }).catch((error) => {
    if (error.code === HISTORY_MISSING) return { entries: [] };
    throw error;
  });
  const line = entries.find((each) => each.consent === consent);
  if (line) names.learn([line]);
  return line?.actor ?? null;
}

/** An exclusion that is valid, and the way to end it. */
function exclusionCard(here, list, exclusion) {
  const { provision } = exclusion;
  const actions = h('div', { class: 'row' });
  const [unnamed] = provision.practitioners.filter((did) => here.names.isUnnamed(did));
  const sure = h('button', { class: 'grave sure', onclick: doing(takeBack) }, words('allowed.liftSure'));
  const keep = h('button', { onclick: () => { actions.replaceChildren(first); first.focus(); } }, words('allowed.keep'));
  const first = h('button', { class: 'take-back', onclick: () => { actions.replaceChildren(sure, keep); sure.focus(); } }, words('allowed.lift'));
  async function takeBack() {
    say(words('app.signing'));
    // Once it is signed, this button cannot keep anything.
    keep.hidden = true;
    await endExclusion(here.me, here.network, rawId(LETTERS.exclusion, exclusion.consent)).finally(() => { keep.hidden = false; });
    await here.show();
    say(words('allowed.lifted'));
  }
  actions.append(first);
  return h('article', { class: 'card stack exclusion', 'data-consent': exclusion.consent },
    h('div', { class: 'tight' }, ruleLines(here, list, exclusion),
      isToRead(provision) && h('p', { class: 'soft' }, words(exclusion.emergency ? 'allowed.evenThen' : 'allowed.butThen'))),
    actions, unnamed && naming(here, unnamed));
}
