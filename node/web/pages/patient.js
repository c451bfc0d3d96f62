// A clinician's patients, and the records of one: those that the patient lets them read, or all in an emergency.
import { Trouble } from '../js/errors.js';
import { get, nowS, post } from '../js/node.js';
import { splitByChart } from './matched_charts.js';
import { canAsk, requestsOf } from '../js/requests.js';
import { isTestNetwork, testPerson } from '../js/testpeople.js';
import { birthday, day, time, words } from '../words/words.js';
import { formatRecall } from './chart/annotations.js';
import { details } from './chart/banner.js';
import { Chart, recallsOf } from './chart/chart.js';
import { implantGaps, scannedImplants } from './chart/implants.js';
import { statusLine } from './chart/status.js';
import { codeField, didIn } from './codes.js';
import { arrivingRecords, contactLines } from './gaps.js';
import { takeLaunch } from './launch.js';
import { live } from './live.js';
import { namedKinds } from './names.js';
import { naming } from './naming.js';
import { RecordFile } from './record_list.js';
import { omittedKinds } from './scope.js';
import { searchForm } from './search.js';
import { doing, h, icon, lead, nothing, present, printOnEachSheet, troubleWords } from './view.js';

const SHOWN = 50;
const NAME_AGAIN_MS = 3000;
/** The causes of gaps (gaps.js) whose records an emergency may open. */
const OPENED_BY_EMERGENCY = ['in_doubt', 'not_permitted', 'not_released'];
/** Patients whose emergency was opened a moment ago. Their chart opens without another tap. */
export const justOpened = new Set();

export async function show(here) {
  const { me, argument } = here;
  const isFromEhr = takeLaunch();
  if (!argument) return choosing(here);
  if (argument.startsWith('did:')) return recordsOf(here, argument, isFromEhr);
  const { patients } = await post(me, '/v1/patient-names/find', { number: argument });
  const exact = patients.filter((each) => each.exact);
  if (exact.some((each) => each.held)) return choosing(here, words('chart.mrnHeld', { mrn: argument }));
  if (exact.length === 1 && exact[0].patient) return recordsOf(here, exact[0].patient, isFromEhr);
  return choosing(here, words(exact.length > 1 ? 'chart.mrnAmbiguous' : 'chart.mrnUnknown', { mrn: argument }));
}

async function choosing(here, problem = '') {
  const { me, names, network } = here;
  const find = doing((form) => here.go('patient', didIn(form.elements.code)));
  const test = doing(async () => here.go('patient', (await testPerson(network, 'patient')).did));
  return [
    h('h1', {}, words('page.patient')), problem ? h('p', { class: 'card part', id: 'unknown-mrn', role: 'alert' }, problem) : lead(words(me.mayNotOpenEmergency ? 'patient.leadWithoutEmergency' : 'patient.lead')),
    h('div', { id: 'finding' }, searchForm(here),
      h('section', { class: 'stack', id: 'my-patients' }, h('h2', {}, words('patient.mine')), await myPatients(me, names)),
      h('div', { class: 'stack' },
        h('details', { id: 'by-share-code' }, h('summary', {}, words('patient.code')),
          h('form', { class: 'card stack', id: 'find', onsubmit: find },
            codeField('code', words('patient.code')), h('div', { class: 'row' }, h('button', {}, words('patient.show'))))),
        isTestNetwork(network) && h('p', {}, h('button', { id: 'test-patient', onclick: test }, words('patient.test'))))),
    here.offers('confirm-key') && h('p', { class: 'part' }, h('a', { id: 'lost-key', href: '#confirm-key' }, words('page.confirm-key'))),
  ];
}

/** Those whose records the clinician wanted lately, the newest first, and then the others who have let them in. */
async function myPatients(me, names) {
  async function ask(query) {
    const page = await get(me, `/v1/practitioners/${me.did}/patients`, { limit: SHOWN, ...query });
    await names.lookPatients([...page.recent ?? [], ...page.patients].map(({ patient }) => patient));
    return page;
  }
  const [{ recent: onLedger, patients, next }, { cases }] = await Promise.all([ask({}), get(me, '/v1/cases', { practitioner: me.did })]);
  // The ledger lacks the emergencies of an outage.
  const unlisted = cases.filter(({ patient, permits }) => permits && !onLedger.some((each) => each.patient === patient && each.emergency_until))
    .map(({ patient, until }) => ({ ...onLedger.find((each) => each.patient === patient), patient, emergency_until: until }));
  await names.lookPatients(unlisted.map(({ patient }) => patient));
  const recent = [...unlisted, ...onLedger];
  const shown = new Set();
  // A chart that was unlinked from one of this hospital's has neither a name nor access. With a key, people type codes.
  const isOfUse = (each) => !me.isByLogin || names.hasPatient(each.patient) || each.let_in || each.emergency_until;
  const lines = (found) => onePerPerson(found.filter(isOfUse), me, shown).map((each) => patientLine(names, each));
  const list = h('ul', { class: 'card lines', id: 'patients' }, lines([...recent, ...patients]));
  const more = (after) => h('button', { class: 'plain', id: 'more-patients', onclick: doing(async (button) => {
    const page = await ask({ after });
    const added = lines(page.patients);
    list.append(...added);
    button.replaceWith(...(page.next ? [more(page.next)] : []));
    added[0]?.querySelector('a').focus();
  }) }, words('app.more'));
  return [list.childElementCount ? list : nothing(words('patient.none')), next && more(next)];
}

/** A chart opens its matches too. The one at the reader's hospital stands for them, because it has the MRN. `shown` collects the charts that have a line. */
function onePerPerson(charts, me, shown) {
  const weight = (each) => 2 * Boolean(each.let_in || each.emergency_until) + (each.member === me.member);
  const chosen = new Set();
  for (const chart of [...charts].sort((a, b) => weight(b) - weight(a))) {
    const ofPerson = [chart.patient, ...chart.same_person ?? []];
    if (ofPerson.some((did) => shown.has(did))) continue;
    chosen.add(chart);
    for (const did of ofPerson) shown.add(did);
  }
  return charts.filter((chart) => chosen.has(chart));
}

function accessWords({ let_in: isLetIn, until, emergency_until: emergency, access_ended: ended, opted_out: hasOptedOut }) {
  if (hasOptedOut) return words('patient.optedOut');
  if (isLetIn) return words(until ? 'patient.until' : 'patient.always', { day: day(until) });
  if (emergency) return words('banner.emergency', { time: time(emergency) });
  return ended ? words('patient.accessEnded', { time: time(ended) }) : words('patient.mayNot');
}

function patientLine(names, { patient, last, ...access }) {
  return h('li', {}, h('a', { href: `#patient/${encodeURIComponent(patient)}` }, names.patient(patient)),
    h('span', { class: 'soft' }, accessWords(access), last && [h('br'), words('seen.last', { time: time(last) })]));
}

async function recordsOf(here, patient, isFromEhr) {
  const { me, names } = here;
  // The name and the overview each wait for other hospitals, so both are requested at once.
  const listing = RecordFile.of(here, patient, (batch) => splitByChart(me, patient, batch, cases));
  const [{ cases, in_outage: isInOutage }, silent] = await Promise.all([get(me, '/v1/cases', { practitioner: me.did }), names.lookPatients([patient]), Promise.allSettled([listing])]);
  const isNamed = names.hasPatient(patient);
  const emergency = cases.find((each) => each.patient === patient && each.permits);
  const warnings = h('div', { id: 'warnings' });
  const glass = `#glass/${encodeURIComponent(patient)}`;
  const access = h('p', { id: 'access' }, emergency && h('strong', {}, icon('alert'), words('banner.emergency', { time: time(emergency.until) })),
    h('a', { class: 'no-print', href: '#patient' }, words('patient.other')));
  const title = h('h1', { 'data-on-each-sheet': true }, names.patient(patient));
  const heading = () => [
    h('div', { id: 'banner' }, h('div', { id: 'identity' }, title, isNamed && details(here, patient)), access, warnings),
    !isNamed && silent.length > 0 && missingName(here, patient, title, silent),
    !isNamed && !me.isByLogin && naming(here, patient),
  ];
  const offer = h('section', { class: 'card alarm stack no-print' },
    isInOutage && !emergency ? await outageNotice(here, false) : h('p', { class: 'kind' }, icon('alert'), words('patient.emergency')),
    me.mayNotOpenEmergency ? h('p', {}, words('trouble.emergency.role'))
      : h('a', { class: 'button', id: 'break-glass', href: glass }, words('patient.breakGlass')));
  let file;
  try {
    file = await listing;
  } catch (error) {
    if (error.code !== 'http.not_yours') throw error;
    // Not let in, or a code with a mistake in it.
    const { kind } = await get(me, `/v1/people/${patient}`, { keys: true });
    if (kind !== 'patient') throw new Trouble('identity.not_patient', 'a practitioner');
    const refusal = h('section', { class: 'card stack', id: 'not-let-in' }, h('h2', {}, words('patient.notLetIn')), await asking(here, patient));
    explainRefusal(me, patient, refusal);
    return [heading(), h('div', { class: 'stack' }, !isInOutage && refusal, offer)];
  }
  if (isInOutage && !emergency) return [heading(), h('div', { class: 'stack' }, offer)];
  if (!emergency && !me.mayNotOpenEmergency) access.prepend(h('a', { class: 'no-print', id: 'break-glass', href: glass }, words('banner.breakGlass')));
  const others = emergency && linkedCharts(here, emergency, file, cases, access, isInOutage);
  const failures = h('div', {});
  const [gaps, notes, ...records] = recordsPlace(file, { warnings, failures }, justOpened.delete(patient) || isFromEhr, others);
  // Without records, the notices are all that the page has.
  gaps.toggleAttribute('data-unfolds', !file.kinds.length);
  const mayOpenMore = !emergency && !me.mayNotOpenEmergency && file.overview.incomplete?.some(({ cause }) => OPENED_BY_EMERGENCY.includes(cause));
  return [
    heading(),
    statusLine(
      isInOutage && await outageNotice(here, true),
      others && [otherFiles(here, others, cases), ordinaryCharts(here, others)],
      gaps,
      mayOpenMore && h('p', { class: 'no-print' }, words('patient.emergencyMayOpen'), ' ', h('a', { href: glass }, words('patient.breakGlass'))),
      failures,
      emergency && file.overview.scope?.includes('genetics') === false && h('p', { id: 'no-genetics', 'data-headline': words('headline.noGenetics') }, words('patient.noGenetics')),
      !emergency && file.overview.scope && await scopeLine(here, patient, file.overview.scope),
      notes),
    ...records,
    emergency && h('p', { id: 'protected-elsewhere' }, words('patient.protectedElsewhere')),
  ];
}

/** Says that there is an outage, until it is over. A chart that it has kept closed then opens. An emergency goes on. */
async function outageNotice(here, hasEmergency) {
  const text = hasEmergency ? h('p', { id: 'outage', 'data-headline': words('headline.outage'), 'data-warns': true }, words('banner.outage'))
    : h('p', { class: 'kind', id: 'outage', role: 'alert' }, icon('alert'), words('banner.outageClosed'));
  const over = h('p', { id: 'outage-over', 'data-headline': words('headline.outageOver') }, words('banner.outageOver'));
  const notice = await live(async (wasInOutage) => {
    if (wasInOutage === undefined) return true;
    const { in_outage: isInOutage = false } = await get(here.me, '/v1/status');
    if (!isInOutage && !hasEmergency && notice.isConnected) await here.show();
    return isInOutage;
  }, ({ data: isInOutage }) => (isInOutage || !hasEmergency ? text : over));
  return notice;
}

/**
 * Says that the patient has opted out, or when the consent or the visit ended, and that nobody can answer a request.
 * Break-glass access must not wait for this.
 */
async function explainRefusal(me, patient, place) {
  // The banner reports a failure of the same request.
  const found = await post(me, '/v1/patient-names/show', { patients: [patient], details: true }).catch(() => ({}));
  if (found.cannot_answer) place.querySelector('#ask-patient')?.replaceWith(words('patient.cannotAnswer'));
  if (found.opted_out) {
    place.querySelector('h2').replaceWith(h('h2', {}, words('patient.optedOut')), h('p', {}, words('patient.optedOutHint')));
    return;
  }
  if (found.access_ended) place.querySelector('h2').textContent = words('patient.accessEnded', { time: time(found.access_ended) });
  // Name what ended last. After the end of a consent, the advice to register a visit would lead around the patient's decision.
  const hasConsentEndedLast = found.access_ended && found.access_ended >= found.visit_ended;
  if (found.visit_ended && !hasConsentEndedLast) {
    place.querySelector('h2').replaceWith(h('h2', {}, words('patient.visitEnded', { day: birthday(found.visit_ended) })), h('p', {}, words('patient.followUp')));
  }
}

/**
 * The person's other charts that an emergency does not open, and the hospitals that cannot tell. The function that is
 * returned calls its listener with them, and again until these hospitals answer, while `place` is on the page.
 * The page lacks the `linked` ones. It has the `ordinary` ones by a treatment or a consent, so without what she hides.
 */
function linkedCharts({ me, names }, emergency, file, cases, place, isInOutage) {
  const listeners = [];
  let known = null;
  async function ask() {
    const { linked, unanswered } = await get(me, `/v1/cases/${emergency.case}/linked`).catch(() => ({ linked: [], unanswered: [me.member] }));
    // Their own hospital may tell no name.
    if (names.hasPatient(file.patient)) for (const { patient } of linked) names.matched.set(patient, names.patient(file.patient));
    const before = JSON.stringify(known);
    const included = linked.filter((each) => isIncluded(file.overview, each, cases, isInOutage));
    const ordinary = included.filter((each) => !hasEmergencyIn(each.patient, cases) && !each.opted_out);
    known = { linked: linked.filter((each) => !included.includes(each)), ordinary, unanswered };
    if (JSON.stringify(known) !== before) for (const listener of listeners) listener(known);
    if (unanswered.length) setTimeout(() => place.isConnected && ask(), NAME_AGAIN_MS);
  }
  ask();
  return (listener) => {
    listeners.push(listener);
    if (known) listener(known);
  };
}

const hasEmergencyIn = (chart, cases) => cases.some((each) => each.patient === chart && each.permits);

/** Whether an overview has a linked chart's allergies and medicines. A treatment opens no protected chart, and none in an outage. */
function isIncluded({ charts = [], incomplete = [], scope }, { patient, member }, cases, isInOutage) {
  const isWithheld = isInOutage || incomplete.some((gap) => gap.cause === 'not_released' && gap.member === member);
  const isShared = !scope || ['allergy', 'medication'].every((kind) => scope.includes(kind));
  return charts.includes(patient) && (hasEmergencyIn(patient, cases) || (isShared && !isWithheld));
}

/** Says which hospitals did not tell the name, and puts it into `title` once they do. */
function missingName(here, patient, title, silent) {
  const { names } = here;
  const note = h('p', { class: 'soft', id: 'no-name' }, words('patient.noName', { hospitals: names.hospitals(silent) }));
  async function again() {
    const isSilent = await names.lookPatients([patient]).then(({ length }) => length > 0, () => true);
    if (!note.isConnected) return;
    if (names.hasPatient(patient)) {
      title.textContent = names.patient(patient);
      title.after(details(here, patient));
      printOnEachSheet(title.textContent);
    } else if (isSilent) {
      setTimeout(again, NAME_AGAIN_MS);
      return;
    }
    note.remove();
  }
  setTimeout(again, NAME_AGAIN_MS);
  return note;
}

/** A file's records, after their notices. The chart draws into `warnings` and `failures` too. */
function recordsPlace({ here, patient, purposeOf, overview: first }, { warnings, failures }, opensAtOnce, others) {
  let chart;
  function draw(overview) {
    const file = new RecordFile(here, patient, purposeOf, overview);
    chart = file.kinds.length > 0 && new Chart(file);
    warnings.replaceChildren(...present([chart && chart.warnings]));
    failures.replaceChildren(...present([chart && chart.failures]));
    if (!chart) return [!overview.incomplete && nothing(words('patient.nothing')), productsWithoutRecords(file)];
    others?.(({ linked, unanswered }) => chart && chart.addGaps([
      ...linked.map(({ member }) => ({ member, cause: 'unknown', types: [] })), ...unanswered.map((member) => ({ member, cause: 'unreachable', types: [] })),
    ]));
    // While a hospital copies, other records are the newest each second. To open them each time would read the whole file.
    if (!opensAtOnce) chart.resume();
    else if (overview.incomplete?.some(({ cause }) => cause === 'copying')) chart.openAllergies();
    else chart.open();
    chart.loadRecalls();
    return [chart.place];
  }
  return arrivingRecords(here, patient, first, draw, (overview, hasMore) => (chart ? chart.updateGaps(overview, hasMore) : hasMore));
}

/** A pack or an implant is no record, so a chart without records can have implants and recalls. They are added when known. */
function productsWithoutRecords(file) {
  const { names } = file.here;
  const place = h('div', { class: 'stack', id: 'recalls' }, h('p', { class: 'soft' }, words('chart.scannedProducts'), ' ', words('chart.recallsLimited')));
  recallsOf(file, false).then((told) => {
    const { recalls, unanswered } = told;
    place.prepend(
      ...recalls.filter((recall) => !recall.is_listed).map((recall) => h('p', { class: 'card alarm', role: 'alert' }, formatRecall(recall))),
      h('div', { class: 'chart' }, h('section', { class: 'panel', 'data-section': 'devices' },
        h('h2', {}, words('chart.section.devices')), told.implants?.length > 0 && scannedImplants(names, told), implantGaps(names, told))));
    if (unanswered.length) place.append(h('p', {}, words('chart.noRecalls', { hospitals: names.hospitals(unanswered) })));
  });
  return place;
}

/** The patient's linked files, which an emergency does not open. They are added when known: allergies must not wait. */
function otherFiles(here, others, cases) {
  const { names } = here;
  const place = h('div', { class: 'tight', id: 'other-files', 'data-headline': words('gap.short.otherChart'), 'data-warns': true, hidden: true });
  function fileLine({ patient, member, opted_out: hasOptedOut }) {
    if (hasOptedOut) return h('p', {}, words('patient.otherFileOptedOut', { hospital: names.hospital(member) }));
    const [page, label] = hasEmergencyIn(patient, cases) ? ['patient', 'patient.show'] : ['glass', 'patient.breakGlass'];
    return h('p', {}, words('patient.otherFile', { hospital: names.hospital(member) }), ' ',
      h('a', { class: 'no-print', href: `#${page}/${encodeURIComponent(patient)}` }, words(label)));
  }
  const unknown = (hospitals) => h('p', {}, words('patient.otherFilesUnknown', { hospitals: names.hospitals(hospitals) }));
  others(({ linked, unanswered }) => {
    place.replaceChildren(...linked.map(fileLine), ...(unanswered.length ? [unknown(unanswered)] : []),
      ...contactLines(here, linked.filter((each) => each.opted_out).map(({ member }) => member)));
    place.toggleAttribute('data-unfolds', linked.length > 0);
    place.hidden = !place.childElementCount;
  });
  return place;
}

/** Offers an emergency for each chart that is read without one. It does so for every patient, so that it tells of no exclusion. */
function ordinaryCharts({ names }, others) {
  const place = h('div', { class: 'tight', id: 'ordinary-charts', hidden: true });
  function chartLine({ patient, member }) {
    const hospital = names.hospital(member);
    return h('p', { 'data-headline': words('headline.ordinaryChart', { hospital }), 'data-unfolds': true }, words('patient.ordinaryChart', { hospital }), ' ',
      h('a', { class: 'no-print', href: `#glass/${encodeURIComponent(patient)}` }, words('patient.breakGlass')));
  }
  others(({ ordinary }) => {
    place.replaceChildren(...ordinary.map(chartLine));
    place.hidden = !ordinary.length;
  });
  return place;
}

/** What the consent covers, and the way to more. */
async function scopeLine(here, patient, scope) {
  const omitted = scope.length ? omittedKinds(scope) : null;
  const what = namedKinds(omitted ?? scope);
  const letters = !(scope.includes('note') && scope.includes('document')) && h('p', {}, words('patient.scopeNoLetters'));
  return what && h('div', { id: 'scope', 'data-headline': words('headline.scope') }, h('p', {}, words(omitted ? 'patient.scopeSummary' : 'patient.scope', { what })), letters, await asking(here, patient, true));
}

/** How to be let in: by a request, or before protocol version 2 by asking in person. The page updates itself after the answer. */
async function asking(here, patient, isForMore = false) {
  const { me } = here;
  if (!(await canAsk(me))) return !isForMore && h('p', {}, words('patient.notLetInHint'));
  const newest = async () => (await requestsOf(me, { practitioner: me.did })).find((each) => each.patient === patient);
  const last = await newest();
  if (last?.status === 'open') {
    const waiting = await live(async (before) => {
      if (before && (await newest())?.status !== 'open' && waiting.isConnected) await here.show();
      return last;
    }, ({ error }) => (error ? troubleWords(error) : words('ask.waits', { time: time(last.time), day: day(last.ends) })));
    return waiting;
  }
  // The ledger takes no second request until the declined one has ended.
  if (last?.status === 'declined' && Date.parse(last.ends) > nowS() * 1000) {
    if (isForMore) return h('p', {}, words('ask.moreFrom', { time: time(last.ends) }));
    return h('p', {}, words('ask.wasDeclined', { time: time(last.answered) }), ' ', words('ask.againFrom', { time: time(last.ends) }));
  }
  return [
    last?.status === 'declined' && !isForMore && h('p', {}, words('ask.wasDeclined', { time: time(last.answered) })),
    h('p', {}, h('a', { class: isForMore ? 'no-print' : 'button main', id: 'ask-patient', href: `#ask/${encodeURIComponent(patient)}` }, words(isForMore ? 'patient.askMore' : 'page.ask'))),
  ];
}
