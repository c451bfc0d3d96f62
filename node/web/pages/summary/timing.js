// FHIR's Timing in words: how often, on which days, at which times, and for how long.
import { hasWords, language, listed, stated, time, words } from '../../words/words.js';
import { Elements, numberWords, quantityWords, rangeWords, spanWords, timeUnit } from './elements.js';
import { codes, instant, named, string } from './entries.js';

const WEEKDAYS = ['mon', 'tue', 'wed', 'thu', 'fri', 'sat', 'sun'];
// These events say whether an offset is before or after them. With all others it is after.
const DIRECTED = /^(AC|PC|HS|PHS|WAKE)/;
/** @type {(frequency: number, period: number, periodUnit: string) => object} */
const every = (frequency, period, periodUnit) => ({ frequency, period, periodUnit });
// FHIR's timing codes, each as the `repeat` that it stands for.
const ABBREVIATIONS = new Map(Object.entries({
  QD: every(1, 1, 'd'), BID: every(2, 1, 'd'), TID: every(3, 1, 'd'), QID: every(4, 1, 'd'), QOD: every(1, 2, 'd'),
  WK: every(1, 1, 'wk'), MO: every(1, 1, 'mo'), AM: { when: 'MORN' }, PM: { when: 'AFT' }, BED: { when: 'HS' },
  ...Object.fromEntries([1, 2, 3, 4, 6, 8].map((hours) => [`Q${hours}H`, every(1, hours, 'h')])),
}));

/** @param {unknown} value */
export function momentWords(value) {
  const moment = string(value);
  if (!/^\d{4}(-|$)/.test(moment) || !instant(moment)) return '';
  // A FHIR date has at most 10 characters. A longer value has a time of day.
  return moment.length > 10 ? time(moment) : stated(moment);
}

/** @param {Elements} period */
export function periodWords(period) {
  const [start, end] = [period.one('start', momentWords), period.one('end', momentWords)];
  return start || end ? words(!start ? 'dose.until' : !end ? 'dose.from' : start === end ? 'dose.on' : 'dose.fromUntil', { start, end, text: start }) : '';
}

/**
 * "3", or with the element's maximum "3–4".
 * @param {Elements} repeat
 * @param {string} name
 */
function amountOf(repeat, name) {
  const least = repeat.one(name, numberWords);
  const most = repeat.one(`${name}Max`, numberWords);
  return least && most && least !== most ? `${least}–${most}` : least || (most && words('chart.upTo', { to: most }));
}

/**
 * The amount and the unit of `period` or `duration`. One without the other stays unread.
 * @param {Elements} repeat
 * @param {string} name
 */
function spanOf(repeat, name) {
  const unit = timeUnit(repeat.peek(`${name}Unit`));
  const amount = unit && amountOf(repeat, name);
  if (amount) repeat.skip(`${name}Unit`);
  return { amount, unit, span: amount && spanWords(amount, unit) };
}

/** @param {Elements} repeat */
function frequencyWords(repeat) {
  const times = amountOf(repeat, 'frequency');
  const { amount, unit, span } = spanOf(repeat, 'period');
  if (!times) return span && words('dose.interval', { span });
  if (!span) return words('dose.times', { times });
  const isDaily = ['1 d', '24 h'].includes(`${amount} ${unit}`);
  if (isDaily && /^[1-4]$/.test(times)) return words(`dose.daily.${times}`);
  if (amount === '1') return words(`dose.per.${unit}`, { amount: words('dose.times', { times }) });
  return words(times === '1' ? 'dose.onceEvery' : 'dose.every', { times, span });
}

/** @param {unknown} code */
function weekday(code) {
  const place = WEEKDAYS.indexOf(string(code).toLowerCase());
  // 1 January 2024 was a Monday.
  return place < 0 ? '' : new Date(2024, 0, 1 + place).toLocaleDateString(language(), { weekday: 'long' });
}

/** @param {unknown} value */
const clockTime = (value) => (/^\d\d:\d\d(:\d\d(\.\d+)?)?$/.test(string(value)) ? string(value).replace(/(?<=:\d\d):00(\.0+)?$/, '') : '');

/** @param {Elements} repeat */
function eventWords(repeat) {
  const minutes = repeat.peek('when') ? repeat.one('offset', numberWords) : '';
  const span = minutes && minutes !== '0' && spanWords(minutes, 'min');
  return listed(repeat.each('when', (code) => {
    const key = `dose.when.${string(code)}`;
    if (!hasWords(key)) return '';
    return span ? words(DIRECTED.test(code) ? 'dose.offset' : 'dose.offsetAfter', { span, event: words(key) }) : words(key);
  }));
}

/** @type {(key: string, items: string[]) => string} */
const listIn = (key, items) => (items.length ? words(key, { text: listed(items) }) : '');

/** @param {Elements} repeat */
function repeatWords(repeat) {
  const [{ span }, times] = [spanOf(repeat, 'duration'), amountOf(repeat, 'count')];
  return [
    frequencyWords(repeat), listIn('dose.on', repeat.each('dayOfWeek', weekday)), listIn('dose.at', repeat.each('timeOfDay', clockTime)),
    eventWords(repeat), span && words('dose.over', { span }), times && words('dose.inAll', { times }),
    repeat.inner('boundsDuration', quantityWords, 'dose.for'), repeat.inner('boundsRange', rangeWords, 'dose.for'), repeat.inner('boundsPeriod', periodWords),
  ].filter(Boolean).join(', ');
}

/** @param {any} concept */
function codeWords(concept) {
  const meant = string(concept?.text) ? undefined : codes(concept).map((/** @type {string} */ code) => ABBREVIATIONS.get(code)).find(Boolean);
  return meant ? Elements.read(meant, [], repeatWords) : named(concept);
}

/** @param {Elements} timing */
export function timingWords(timing) {
  const [code, repeat] = [timing.one('code', codeWords), timing.inner('repeat', repeatWords)];
  // Leave the code out if the repeat begins with the same words.
  return [!`${repeat},`.startsWith(`${code},`) && code, repeat, listIn('dose.on', timing.each('event', momentWords))].filter(Boolean).join(', ');
}

/**
 * Whether a period is over (-1), has not begun (1), or neither (0). A date counts for its whole day where the reader is.
 * @param {import('./elements.js').Fhir | undefined} period
 * @param {string} now
 */
export function phaseOf(period, now) {
  const offsetMs = now.length > 10 ? new Date(now).getTimezoneOffset() * 60_000 : 0;
  const today = new Date(instant(now) - offsetMs).toISOString().slice(0, 10);
  /** @param {string} bound */
  const compared = (bound) => {
    if (!momentWords(bound)) return 0;
    return bound.length > 10 ? instant(bound) - instant(now) : instant(bound) - instant(today.slice(0, bound.length));
  };
  return compared(string(period?.end)) < 0 ? -1 : compared(string(period?.start)) > 0 ? 1 : 0;
}
