// Says in words what a provision means. The pages use the same words before it is signed, while it waits, and afterwards.
import { LETTERS, encodeDid, hex, typedId } from '../js/bytes.js';
import { day, hasWords, listed, stated, time, words, wordsWith } from '../words/words.js';
import { actorsOf, isOnlyAboutPeople, isStanding, isToRead, isUnlimited, namedKinds } from './names.js';
import { formatScope } from './scope.js';
import { topicsOf } from './topics.js';
import { h } from './view.js';

// The same as TREATMENT_ROLES in caretrace/protocol/codes.py.
export const TREATMENT_ROLES = ['physician', 'nurse', 'midwife', 'dentist', 'pharmacist', 'paramedic', 'psychologist', 'therapist', 'dietitian'];
/** The roles that "everybody who treats me" at a hospital means. The hospital's name alone would include its clerks. */
export const treatingAt = (member) => TREATMENT_ROLES.map((role) => `${member}/${role}`);

/** A provision of a signed call, in the form in which a node shows it. These pages sign no days. */
export const fromSigned = ({
  effect, period: { end }, practitioners, members, roles, care_teams: teams, actions, purposes, categories, tags, records, provisions: inner,
}) => ({
  effect, period: { start: null, end: end && end * 1000 }, practitioners: practitioners.map((key) => encodeDid(key)), members, roles,
  care_teams: teams.map((team) => typedId(LETTERS.team, team)), studies: [], actions, purposes, categories, tags: tags.map(hex), days: {},
  records: records.map((record) => typedId(LETTERS.record, record)), provisions: inner.map(fromSigned),
});

/** The DIDs that a provision names, also in its exceptions. */
export const peopleOf = ({ practitioners, provisions }) => [...practitioners, ...provisions.flatMap(peopleOf)];

const roleWords = (code) => (hasWords(`role.${code}`) ? words(`role.${code}`) : code);
const treatingHospitals = (roles) => [...new Set(roles.map((role) => role.split('/')[0]))]
  .filter((member) => treatingAt(member).every((role) => roles.includes(role)));

/** The people and groups that a provision names, in words. `hasCodes` adds the code of each person without a name. */
export function named({ names }, { practitioners, members, roles, care_teams: careTeams, studies }, hasCodes = false) {
  const treating = treatingHospitals(roles);
  const others = roles.filter((role) => !treating.flatMap(treatingAt).includes(role)).map((role) => role.split('/'));
  return [
    ...practitioners.map((did) => {
      const { name, about } = names.person(did);
      return hasCodes && about && names.isUnnamed(did) ? `${name} (${about})` : name;
    }),
    ...members.map((member) => words('who.wholeStaff', { hospital: names.hospital(member) })),
    ...treating.map((member) => words('who.everybody', { hospital: names.hospital(member) })),
    ...others.map(([member, code]) => words('who.everyRole', { role: roleWords(code), hospital: names.hospital(member) })),
    ...careTeams.map((team) => names.team(team)),
    ...(studies.length ? [words('who.others')] : []),
  ];
}

/** The part of a consent that has the effect. A grant that says "nobody but West" only permits something to West. */
function effective({ kind, provision: whole }) {
  const provision = withoutRepetitions(whole);
  if (kind !== 'consent' || provision.effect !== 'deny' || provision.provisions.length !== 1) return provision;
  const [inner] = provision.provisions;
  const isSet = (value = []) => Object.values(value).some(Boolean);
  const isBoth = (field) => isSet(provision[field]) && isSet(inner[field]);
  // Where both restrict the same thing, only their intersection counts, which has no short sentence.
  const overlaps = ['categories', 'records', 'tags', 'days'].some(isBoth)
    || (isBoth('period') && JSON.stringify(provision.period) !== JSON.stringify(inner.period))
    || ['purposes', 'actions'].some((field) => isBoth(field) && !inner[field].every((code) => provision[field].includes(code)));
  if (overlaps || inner.effect === 'deny' || (actorsOf(provision).length && actorsOf(inner).length)) return provision;
  const stating = Object.entries(inner).filter(([, value]) => isSet(value));
  return withoutRepetitions({ ...provision, ...Object.fromEntries(stating), provisions: inner.provisions });
}

/** A provision without the parts that change nothing: permits inside a permit, or denials inside a denial. */
function withoutRepetitions(provision) {
  const repeats = ({ effect, provisions }) => effect === provision.effect && provisions.every(repeats);
  return provision.provisions.every(repeats) ? { ...provision, provisions: [] } : provision;
}

const isForSomeRecords = ({ tags, days }) => tags.length > 0 || Boolean(days.start || days.end);

function sentenceKey({ kind, withheld }, provision) {
  const { effect, categories, records, provisions, purposes = [] } = provision;
  const isPart = withheld || isForSomeRecords(provision) || !provisions.every(isOnlyAboutPeople);
  if (kind !== 'consent') {
    if (!isToRead(provision)) return 'excludedOther';
    if (purposes.length) return 'excludedFor';
    if (isPart || records.length) return 'excludedPart';
    return categories.length ? 'excluded' : 'excludedAll';
  }
  if (effect === 'deny') return 'mixed';
  if (!isToRead(provision)) return 'other';
  if (records.length) return 'few';
  if (isPart) return categories.length ? 'someOf' : 'part';
  return categories.length ? 'some' : 'all';
}

/** What a consent or an exclusion says, or what it said until it ended, as a sentence. */
export function sentence(here, consent) {
  const provision = effective(consent);
  const { categories, records } = provision;
  const all = named(here, provision);
  const key = sentenceKey(consent, provision);
  return wordsWith(isStanding(consent) ? `allowed.${key}` : `past.${key}`, {
    // Languages change the verb with the number.
    who: h('strong', {}, all.length ? listed(all) : words('who.anybody')), count: Math.max(1, all.length),
    what: categories.length ? formatScope(categories) : words('count.record', { count: records.length }),
  });
}

export const purposeWords = (purposes) =>
  words('terms.purpose', { purposes: listed(purposes.map((code) => (hasWords(`purpose.${code}`) ? words(`purpose.${code}`) : code))) });

/** An exception in words; null if it has conditions for which these pages have none. */
function exception(here, outer, inner) {
  if (inner.effect === outer.effect) return null;
  // Another part can give back what this one takes.
  if (outer.provisions.some((other) => other.effect === outer.effect)) return null;
  if (isOnlyAboutPeople(inner)) return listed(named(here, inner, true));
  const { categories, labels = [], tags } = inner;
  const isSimple = !actorsOf(inner).length && isUnlimited({ ...inner, categories: [], tags: [] });
  if (!isSimple || Boolean(categories.length) === Boolean(tags.length)) return null;
  return tags.length ? labelWords(labels) : namedKinds(categories);
}

export function labelWords(labels) {
  const { topics, otherLabels } = topicsOf(labels);
  return [...topics.map(({ name }) => words(`topic.${name}`)), ...otherLabels].join(', ') || words('terms.unknownLabels');
}

/** What a consent says beside its sentence and its period: who is left out, and each further condition. */
export function termsOf(here, consent) {
  const provision = effective(consent);
  const { roles, provisions, categories, tags, days, labels = [], purposes = [], actions = [] } = provision;
  const isGrant = consent.kind === 'consent';
  const exceptions = provisions.map((inner) => exception(here, provision, inner));
  // No actions means all of them.
  const alsoDoes = ['share', 'correct'].filter((action) => isGrant && isToRead(provision) && (!actions.length || actions.includes(action)));
  const isSaid = ['excluded', 'some', 'someOf', 'few'].includes(sentenceKey(consent, provision));
  const soft = [
    treatingHospitals(roles).length > 0 && words('terms.treating', { roles: listed(TREATMENT_ROLES.map(roleWords)) }),
    purposes.length > 0 && !(isGrant && String(purposes) === 'TREAT') && purposeWords(purposes),
    categories.length > 0 && !isSaid && words('terms.kinds', { what: namedKinds(categories) }),
    tags.length > 0 && words('terms.labels', { labels: labelWords(labels) }),
    days.start && words('terms.since', { day: stated(days.start) }), days.end && words('terms.upTo', { day: stated(days.end) }),
    ...alsoDoes.map((action) => words(`terms.${action}`)),
    consent.uses && words('terms.uses', { count: consent.uses }), consent.records_max && words('terms.records', { count: consent.records_max }),
    consent.withheld && words('terms.withheld'), consent.delegate_excluded && words('terms.delegateExcluded'),
    exceptions.includes(null) && words('allowed.exact'),
  ];
  return { exceptions: exceptions.filter(Boolean), conditions: soft.filter(Boolean) };
}

/** The same as paragraphs. */
export function terms(here, consent) {
  const { exceptions, conditions } = termsOf(here, consent);
  return [
    ...exceptions.map((who) => h('p', { class: 'except' }, words('terms.without', { who }))),
    ...conditions.map((said) => h('p', { class: 'soft' }, said)),
  ];
}

/** The kinds of a consent that opens whole kinds, where none means all. Null if it needs its sentence. */
export function plainKinds(consent) {
  const provision = effective(consent);
  return consent.provision.effect !== 'deny' && ['all', 'some'].includes(sentenceKey(consent, provision)) ? provision.categories : null;
}

export const periodOf = (consent) => effective(consent).period;

/** From when and until when a consent is in force. */
export function span(consent) {
  const { start, end } = periodOf(consent);
  return [consent.status === 'pending' && h('p', { class: 'soft' }, words('allowed.from', { day: day(start) })),
    h('p', { class: 'soft' }, end ? words('allowed.until', { day: time(end) }) : words('allowed.always'))];
}

/** Whose records a call is about. `patient` is a DID. */
export const whose = ({ me, names }, patient) =>
  (patient === me.did ? words('waiting.forYou') : words('waiting.for', { who: names.represented(patient) }));
