// Allergies and intolerances: the highest risk first, past ones last.
import { words } from '../../words/words.js';
import { alike, dayAndHospital, hasCode, isRefuted, isWithdrawn, keysOf, line, list, named, notesOf, Section, string, unique } from './entries.js';

const NONE_KNOWN = ['716186003', '409137002', '428607008', '429625007', '1003774007', 'no-known-allergies',
  'no-known-medication-allergies', 'no-known-environmental-allergies', 'no-known-food-allergies'];
const NOT_ASKED = ['no-allergy-info', '1631000175102'];
const PAST_RANK = 10;

const allergen = (name) => name.toLowerCase().replace(/^(allergy|intolerance|hypersensitivity|allergic reaction) (to|caused by) /, '')
  .replace(/^allergie gegen /, '').replace(/[ -]?(allergy|allergie|intolerance|hypersensitivity)$/, '').replace(/s$/, '');
const endOf = ({ resource }) => ['resolved', 'inactive'].find((code) => hasCode(resource.clinicalStatus, code));
const nameOf = ({ resource }) => named(resource.code);
const saysNone = ({ resource }) => hasCode(resource.code, ...NONE_KNOWN);

export function allergies(entries) {
  const section = new Section('allergies');
  const all = section.without('chart.left.notAsked', section.valid(entries), ({ resource }) => hasCode(resource.code, ...NOT_ASKED));
  for (const same of alike(all.filter((each) => !saysNone(each)), (each) => keysOf(each.resource.code, allergen(nameOf(each))))) {
    if (same.every(isRefuted)) section.leave('chart.left.refuted', same, nameOf(same[0]));
    else section.lines.push(allergyLine(same));
  }
  const contradicted = contradictedAmong(all);
  const none = section.without('chart.left.noAllergy', all.filter(saysNone), (each) => contradicted.includes(each) || isRefuted(each) || endOf(each));
  for (const same of alike(none, (each) => [nameOf(each)])) section.lines.push(line(same, { title: nameOf(same[0]) }));
  return section.done();
}

/** The entries that say "no known allergy" although another one names a current allergy. */
export function contradictedAmong(entries) {
  const valid = entries.filter((each) => each.type === 'AllergyIntolerance' && !isWithdrawn(each) && !isRefuted(each) && !endOf(each));
  return valid.some((each) => !saysNone(each) && !hasCode(each.resource.code, ...NOT_ASKED)) ? valid.filter(saysNone) : [];
}

/** What some resources say about one allergy. */
export function allergyFacts(said) {
  const reactions = said.flatMap(({ reaction }) => list(reaction)).filter(Boolean);
  const signs = reactions.flatMap(({ manifestation, severity, description }) =>
    [...list(manifestation).map((each) => (severity === 'severe' ? words('chart.severe', { sign: named(each) }) : named(each))), string(description)]);
  // Some systems name the substances only in the reactions, and have a class such as "Antibiotics" as the code, or none.
  const own = named(said[0].code);
  const substances = unique(reactions.map(({ substance }) => named(substance))).filter((each) => allergen(each) !== allergen(own)).join(', ');
  return {
    title: (own && substances ? `${own} (${substances})` : own || substances) || words('chart.unnamedAllergy'),
    signs: unique(signs).join(', '),
    isHigh: said.some(({ criticality }) => criticality === 'high') || reactions.some(({ severity }) => severity === 'severe'),
  };
}

function allergyLine(same) {
  const refuted = same.find(isRefuted);
  const standing = same.filter((entry) => !isRefuted(entry));
  const current = standing.filter((entry) => !endOf(entry));
  const isCurrent = current.length > 0;
  const said = (isCurrent ? current : standing).map(({ resource }) => resource);
  const { title, signs, isHigh } = allergyFacts(said);
  const isMedicine = said.some(({ category }) => list(category).some((kind) => ['medication', 'biologic'].includes(kind)));
  return line(same, {
    rank: (isCurrent ? 0 : PAST_RANK) + (isHigh ? 0 : 2) + (isMedicine ? 0 : 1),
    title,
    value: signs,
    mark: !isCurrent ? '' : isHigh ? 'danger' : refuted ? 'check' : '',
    notes: [
      isCurrent ? isHigh && words('chart.highRisk') : words('chart.pastAllergy', { status: words(`chart.${endOf(standing[0])}`) }),
      said.every(({ verificationStatus }) => hasCode(verificationStatus, 'unconfirmed')) && words('chart.unconfirmed'),
      said.every(({ type }) => type === 'intolerance') && words('chart.intolerance'),
      isCurrent && standing.length > current.length && words('chart.overElsewhere'),
      refuted && words('chart.refutedAt', dayAndHospital(refuted)), ...said.flatMap(notesOf),
    ],
  });
}
