// Results. An abnormal one has a line with value, unit, range and trend. The others are the `parts` of a line for each kind.
import { words } from '../../words/words.js';
import {
  alike, codes, day, dayWords, grouped, instant, line, list, momentOf, named, newestFirst, notesOf, Section, statusWords, string, unique, yearsBetween,
} from './entries.js';
import { unknownModifiers } from './modifiers.js';
import { seriesOf } from './series.js';
import { momentWords } from './timing.js';
import { judge, measured, saysCritical } from './values.js';

const [SYSTOLIC, DIASTOLIC] = ['8480-6', '8462-4'];
const HABITS = ['72166-2', '11331-6', '82810-3'];
// Answers to a questionnaire about a person's life, which some systems file as laboratory results.
const SURVEY = /^(32624-9|54899-0|56051-6|56799-0|63512-8|63586-2|67875-5|71802-3|76437-3|76501-6|82589-3|930(2[5-9]|3[0-8])-\d)$/;
// Physicians ask for these first. They have a line of their own if no hospital has judged them.
const KEY_TESTS = ['2823-3', '6298-4', '2160-0', '98979-8', '62238-1', '33914-3', '4548-4', '17856-6', '718-7', '6301-6', '34714-6', '2345-7',
  '2339-0', '2951-2', '777-3'];
// These never grow old: blood group and red cell antibodies.
const LASTING = ['882-1', '883-9', '884-7', '10331-7', '1305-2', '34530-6', '888-8', '890-4'];
const LASTING_NAME = /\b(AB[O0]|blood (group|type)|blutgruppe|rhesus\w*|rh (type|group|factor))\b/i;
const CULTURE = /culture|kultur|(bacteria|fungus|microorganism|virus) identified/i;
const SAYS_FOUND = /^(pos(itive?)?|rea(ctive)?|reaktiv|detected|nachgewiesen)\b/i;
const SAYS_NOT_FOUND = /^(no|not|none|neg\w*|kein\w*|nicht|ohne|steril\w*|normal)\b/i;

/** A germ in a culture, or a positive test, that the hospital has not flagged. It must not hide among normal results. */
const isUnjudgedFinding = ({ kind, isJudged, value, resource }) => kind === 'laboratory' && !isJudged
  && (SAYS_FOUND.test(value.text) || (CULTURE.test(JSON.stringify(resource.code ?? '')) && !SAYS_NOT_FOUND.test(value.text)));

/** "Sodium [Moles/volume] in Serum or Plasma" is sodium. Any other specimen than blood stays in the name. */
const testName = (concept) => named(concept).replace(/( panel)? with all children optional$/, '').replace(/ \[[^\]]*\]/g, '')
  .replace(/ by .*$/, '').replace(/ (in|of) (serum|plasma|blood|arterial blood|capillary blood|venous blood)\b.*$/i, '')
  .replace(/\/Hemoglobin\.total$/, '').replace(/ in ([A-Z])(?=[a-z])/, (_, first) => ` in ${first.toLowerCase()}`);

/** The values in an observation. */
function itemsOf(entry, section) {
  const { resource } = entry;
  const [kinds, own] = [list(resource.category).flatMap(codes), codes(resource.code)];
  const isHabit = own.some((code) => HABITS.includes(code));
  if (!isHabit && (own.some((code) => SURVEY.test(code)) || kinds.includes('survey') || kinds.includes('social-history'))) {
    section.leave('chart.left.survey', entry, testName(resource.code));
    return [];
  }
  const kind = isHabit ? 'habits' : ['vital-signs', 'imaging'].find((each) => kinds.includes(each)) ?? 'laboratory';
  const parts = [resource, ...list(resource.component).filter(Boolean)].filter(measured);
  // What the hospital says of the whole also counts if only its parts have values, or none has.
  const whole = measured(resource) ? {} : judge(resource, {});
  const sources = parts.length || !(whole.flag || notesOf(resource).length) ? parts : [resource];
  if (!sources.length) section.leave('chart.left.noValue', entry, testName(resource.code));
  return sources.map((source) => {
    const [value, known] = [measured(source) ?? { text: named(source.dataAbsentReason) || words('chart.noValue'), unit: '' }, codes(source.code)];
    const pressure = [SYSTOLIC, DIASTOLIC].find((code) => known.includes(code));
    const title = testName(source.code) || testName(resource.code) || words('records.result');
    const own = judge(source, value);
    return {
      ...entry, kind: pressure ? 'vital-signs' : kind, codes: known, title, value, pressure, ...own,
      wholeFlag: source !== resource && whole.flag, isCritical: own.isCritical || whole.isCritical,
    };
  });
}

/** The upper and the lower pressure belong together, whether they came as one observation or as two. */
function withPressures(items) {
  const taken = grouped(items.filter(({ pressure }) => pressure), ({ hospital, when }) => `${hospital} ${when}`);
  return [...items.filter(({ pressure }) => !pressure), ...[...taken.values()].map((parts) => {
    const [upper, lower] = [SYSTOLIC, DIASTOLIC].map((code) => parts.find(({ pressure }) => pressure === code));
    const first = upper ?? lower;
    const flags = [upper?.flag && words('chart.upper', upper), lower?.flag && words('chart.lower', lower)];
    return {
      ...first, parts, title: words('chart.pressure'), flag: unique(flags).join(', '),
      value: { ...first.value, text: `${upper?.value.text ?? '?'}/${lower?.value.text ?? '?'}` },
      isCritical: parts.some(({ isCritical }) => isCritical), isJudged: parts.every(({ isJudged }) => isJudged),
      range: upper?.range && lower?.range ? `${upper.range} / ${lower.range}` : '',
    };
  })];
}

function trendOf([newest, ...earlier]) {
  const before = earlier.find(({ when, value }) => instant(when) < instant(newest.when) && value.number !== undefined);
  if (!before || newest.value.number === undefined) return '';
  const change = newest.value.number - before.value.number;
  const when = day(before.when) === day(newest.when) ? momentWords(before.when) : dayWords(before.when);
  // "<5" is not more than 3.
  const [from, to] = [before, newest].map(({ value }) => ({ '<': -1, '>': 1 })[value.comparator[0]] ?? 0);
  if ((to && to * change <= 0) || (from && from * change >= 0)) return words('chart.before', { others: `${before.value.text} (${when})` });
  const key = Math.abs(change) <= Math.abs(before.value.number) * 0.02 ? 'chart.unchanged' : change > 0 ? 'chart.up' : 'chart.down';
  return words(key, { value: before.value.text, day: when });
}

const statusNote = ({ status }) => status && status !== 'final' && statusWords(string(status));

/** `newest` is the newest result of this name, in any unit. */
function resultLine(same, newest) {
  const [{ title, value, range, when, pressure, isCritical, isJudged, isUncompared, wholeFlag, codes: known, resource, parts = [same[0]] }] = same;
  const flag = same[0].flag || (wholeFlag && (pressure ? wholeFlag : words('chart.asWhole', { flag: wholeFlag })));
  const place = isJudged ? -1 : KEY_TESTS.findIndex((code) => known.includes(code));
  const isLasting = known.some((code) => LASTING.includes(code)) || LASTING_NAME.test(title);
  const isFinding = !flag && isUnjudgedFinding(same[0]);
  const remarks = [statusNote(resource), ...parts.flatMap((part) => notesOf(part.resource)), isUncompared && words('chart.notCompared'),
    isFinding && words('chart.notJudged')].filter(Boolean);
  // A blood group does not change, so another one means a mistake, or a transplant.
  const other = isLasting && same.find((each) => each.value.text !== value.text);
  const doubt = other && words('chart.before', { others: `${other.value.text} (${dayWords(other.when)}, ${other.hospital})` });
  const trend = trendOf(same);
  const noRange = place >= 0 && !range && words('chart.noRange');
  const newer = instant(newest.when) > instant(when) && words('chart.newer', { value: `${newest.value.text} ${newest.value.unit}`.trim() });
  const shown = line(same.flatMap((each) => each.parts ?? [each]), {
    rank: isCritical ? 0 : flag || isFinding ? 1 : 2 + place / 100,
    title,
    value: `${value.text} ${value.unit}`.trim(),
    when: day(when),
    mark: isCritical ? 'danger' : flag ? 'abnormal' : isUncompared || isFinding || doubt ? 'check' : '',
    notes: [flag, range && words('chart.usual', { range }), trend, ...remarks, doubt, noRange, newer],
    stressed: [flag, ...remarks, doubt, noRange],
    moment: when,
    codes: pressure ? [SYSTOLIC] : known,
    isBloodGroup: isLasting,
  });
  const staysInSight = isLasting || shown.isUnclear;
  return { ...shown, staysInSight, isAlone: Boolean(flag || pressure) || place >= 0 || remarks.length > 0 || staysInSight };
}

/** A newer result replaces an older one, but not one of the same moment: a culture may grow two germs. */
function apartIfSimultaneous(same) {
  const isNewest = ({ when }) => instant(when) === instant(same[0].when);
  const [first, ...others] = grouped(same.filter(isNewest), ({ value, flag, resource }) => [value.text, flag, resource.status, notesOf(resource)].join('\n')).values();
  return [[...first, ...same.filter((each) => !isNewest(each))], ...others];
}

/** The results that a laboratory has put into its report. */
export const containedResults = (entry) => list(entry.resource.contained).filter((each) => each?.resourceType === 'Observation').map((resource) => {
  const modifiers = unique([...unknownModifiers({ ...entry.resource, contained: null }), ...unknownModifiers(resource)]);
  return { ...entry, resource, type: 'Observation', when: momentOf(resource) || entry.when, modifiers, unknown: modifiers };
});

function groupWords(kind, isJudged) {
  if (isJudged) return words('chart.inRange', { kind: words(`chart.kind.${kind}`) });
  return words(kind === 'laboratory' ? 'chart.otherResults' : `chart.kind.${kind}`);
}

export function results(observations, reports) {
  const section = new Section('results');
  const inside = reports.flatMap(containedResults);
  const standing = section.without('chart.left.cancelled', section.valid([...observations, ...inside]),
    ({ resource }) => resource.status === 'cancelled', ({ resource }) => testName(resource.code));
  const items = withPressures(standing.flatMap((entry) => itemsOf(entry, section))).sort(newestFirst);
  const latest = grouped(items, ({ kind }) => kind);
  const nameOf = ({ title, kind }) => `${kind}|${title.toLowerCase()}`;
  const byName = grouped(items, nameOf);
  const quiet = [];
  for (const same of alike(items, (item) => [`${nameOf(item)}|${item.value.unit}`]).flatMap(apartIfSimultaneous)) {
    const [{ when, kind, flag, isJudged }] = same;
    const inAnyUnit = byName.get(nameOf(same[0]));
    const shown = { ...resultLine(same, inAnyUnit[0]), series: seriesOf(same), history: () => seriesOf(unique([...same, ...inAnyUnit])) };
    const isOld = !shown.staysInSight && instant(when) && yearsBetween(when, latest.get(kind)[0].when) > (flag ? 3 : 1);
    if (isOld) section.leave('chart.left.older', shown.records.map((record) => ({ record })), shown.title);
    else if (shown.isAlone) section.lines.push(shown);
    else quiet.push({ ...shown, isUsual: isJudged, group: groupWords(kind, isJudged) });
  }
  for (const [title, parts] of grouped(quiet, ({ group }) => group)) {
    parts.sort((a, b) => newestFirst(a, b) || a.title.localeCompare(b.title));
    const [hospitals, records] = ['hospitals', 'records'].map((name) => unique(parts.flatMap((part) => part[name])));
    // The line has one date, so each value of another day says its own.
    const value = parts.map((part) => `${part.title} ${part.value}${part.when === parts[0].when ? '' : ` (${dayWords(part.when)})`}`).join(' · ');
    section.lines.push(line(parts, { rank: parts[0].isUsual ? 4 : 3, title, value, hospitals, records, parts, isUsual: parts[0].isUsual }));
  }
  for (const entry of reports) {
    const { conclusion, conclusionCode, code, presentedForm } = entry.resource;
    const value = string(conclusion) || list(conclusionCode).map(named).join(', ');
    const about = saysCritical(value) ? { rank: 0, mark: 'danger' } : { rank: 2 };
    if (value) section.lines.push(line([entry], { ...about, moment: entry.when, title: testName(code) || words('chart.report'), value, notes: [statusNote(entry.resource)] }));
    else if (!list(presentedForm).length) section.leave(entry.resource.status === 'cancelled' ? 'chart.left.cancelled' : 'chart.left.index', entry, testName(code));
  }
  return section.done();
}
