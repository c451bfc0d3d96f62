// Current problems. Social and administrative entries are counted, and ended problems are named.
import { words } from '../../words/words.js';
import {
  alike, codes, codings, day, dayAndHospital, dayWords, hasCode, isRefuted, keysOf, line, list, named, notesOf, rawName, Section, string, TAG, yearsBetween,
} from './entries.js';

const ADMINISTRATIVE = ['314529007', '185347001', '185349003', '270427003'];
const SOCIAL = ['224299000', '224295006', '224294005', '160903007', '160904001', '741062008', '73438004', '266948004', '446654005', '423315002',
  '422650009', '105531004', '706893006', '424393004', '713458007', '224355006', '32911000', '5251000175109', '361055000', '105480006', '80943009'];
// Examinations, vaccinations, advice and papers. The rest of this chapter of ICD-10 matters, such as a pacemaker.
const ADMINISTRATIVE_Z = /^Z(0[0-4]|1[0-3]|2[3-7]|41|7[0156])/;
// These two come first, because they change what is done in the next minute.
const NO_RESUSCITATION = /^(304253006|Z66)/;
const PREGNANCY = /^(77386006|72892002|47200007|Z3[34])/;
const SOCIAL_WORDS = /\b(employment|unemployed|labor force|higher education|school|criminal record|housing|homeless|refugee|social contact|social isolation|armed forces|transport(ation)? problem)\b/i;
const ADMINISTRATIVE_WORDS = /\b(review due|encounter for|administrative|certificate|check ?up due)\b/i;
const [DISORDER, FINDING] = [1, 2];

/** The rank of a condition, or the reason to count it instead. */
function weigh({ resource: { code: concept, category } }) {
  const icd = string(codings(concept).find(({ system }) => /icd-10|113883\.6\.(3|90)$/i.test(string(system)))?.code);
  if (hasCode(concept, ...ADMINISTRATIVE) || ADMINISTRATIVE_Z.test(icd)) return 'chart.left.administrative';
  if (hasCode(concept, ...SOCIAL) || /^Z(5[5-9]|6[0-5])/.test(icd) || list(category).some((each) => hasCode(each, 'sdoh'))) return 'chart.left.social';
  if (icd) return /^[RV-Z]/.test(icd) ? FINDING : DISORDER;
  // Words count only beside SNOMED CT's own "(finding)": school phobia is a disorder.
  const name = rawName(concept);
  const tag = [name, ...codings(concept).map(({ display }) => string(display))].map((each) => each.match(TAG)?.[1]).find(Boolean);
  if (!tag || tag === 'disorder') return DISORDER;
  if (['person', 'occupation', 'social concept'].includes(tag) || SOCIAL_WORDS.test(name)) return 'chart.left.social';
  return ADMINISTRATIVE_WORDS.test(name) ? 'chart.left.administrative' : FINDING;
}

const started = ({ resource }) => day(resource.onsetDateTime ?? resource.onsetPeriod?.start ?? resource.recordedDate);
const abated = ({ resource }) => day(resource.abatementDateTime ?? resource.abatementPeriod?.end);

/** How a condition has ended; undefined if it goes on. Without a clinical status, any abatement ends it. */
export function endOf({ resource }) {
  if (codes(resource.clinicalStatus).length) return ['remission', 'resolved', 'inactive'].find((code) => hasCode(resource.clinicalStatus, code));
  return Object.keys(resource).some((key) => key.startsWith('abatement') && resource[key]) ? 'resolved' : undefined;
}

export function problems(entries, now) {
  const section = new Section('problems');
  for (const same of alike(section.valid(entries), ({ resource }) => keysOf(resource.code))) {
    const title = named(same[0].resource.code) || words('chart.unnamedProblem');
    const standing = same.filter((entry) => !isRefuted(entry));
    const weight = [DISORDER, FINDING].find((rank) => same.some((entry) => weigh(entry) === rank));
    if (!standing.length) section.leave('chart.left.refuted', same, title);
    else if (!weight) section.leave(weigh(same[0]), same, title);
    else if (standing.every((entry) => ['resolved', 'inactive'].includes(endOf(entry)))) section.leave('chart.left.over', same, title);
    else section.lines.push(problemLine(same, title, weight, now));
  }
  return section.done();
}

function problemLine(same, title, weight, now) {
  const refuted = same.find(isRefuted);
  const standing = same.filter((entry) => !isRefuted(entry));
  const current = standing.filter((entry) => !endOf(entry));
  const from = current.length ? current : standing.filter((entry) => endOf(entry) === 'remission');
  const [newest] = from;
  const since = from.map(started).filter(Boolean).sort()[0];
  const later = current.length > 0 && standing.find((entry) => endOf(entry) && (abated(entry) || day(entry.when)) > day(newest.when));
  const contradiction = current.find((entry) => abated(entry) && abated(entry) <= day(now));
  const [isPregnancy, isOrder] = [PREGNANCY, NO_RESUSCITATION].map((pattern) => codes(newest.resource.code).some((code) => pattern.test(code)));
  const years = since ? yearsBetween(newest.when, now) : 0;
  const isStale = (/^(acute|akut\w*)\b/i.test(title) && years > 0.5) || (isPregnancy && years > 0.85);
  const doubts = [
    later && words('chart.markedAt', { status: words(`chart.${endOf(later)}`), ...dayAndHospital(later, abated(later) || later.when) }),
    contradiction && words('chart.activeYetEnded', { day: dayWords(abated(contradiction)) }),
    isStale && words('chart.neverClosed'), refuted && words('chart.refutedAt', dayAndHospital(refuted)),
  ].filter(Boolean);
  const isGuess = from.every(({ resource }) => hasCode(resource.verificationStatus, 'unconfirmed', 'provisional', 'differential'));
  return line(same, {
    rank: isOrder ? -1 : isPregnancy && !isStale ? 0 : weight + (current.length ? 0 : 4) + (isStale ? 2 : 0),
    title,
    value: since ? words('chart.since', { day: dayWords(since) }) : '',
    when: day(newest.when),
    stressed: [isGuess && words('chart.suspected'), ...doubts],
    isWarning: isOrder || (isPregnancy && !isStale),
    mark: isOrder ? 'danger' : doubts.length ? 'check' : '',
    notes: [!current.length && words('chart.remission'), isGuess && words('chart.suspected'), named(newest.resource.severity), ...notesOf(newest.resource), ...doubts],
  });
}
