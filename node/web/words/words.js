// Sentences in the reader's language. A sentence is whole, with places such as {who}: pieces are never joined, because
// languages order them differently. Where a number decides the form, there is one sentence for each plural category.
export const LANGUAGES = { en: 'English', de: 'Deutsch' };
// `first` has all that the pages say with which people begin, so that those are there soon.
const LOADS = {
  en: { first: () => import('./en.js'), more: () => import('./more_en.js'), staff: () => import('./staff_en.js') },
  de: { first: () => import('./de.js'), more: () => import('./more_de.js'), staff: () => import('./staff_de.js') },
};
const KEPT = 'caretrace.language';

const isKnown = (code) => Object.hasOwn(LANGUAGES, code);
// Some private windows have no storage.
function chosen() {
  try {
    return localStorage.getItem(KEPT) ?? '';
  } catch {
    return '';
  }
}
const wished = () => [chosen(), ...navigator.languages.map((tag) => tag.slice(0, 2))];
/** Whether this is the page that `caretrace web` opens. */
export const isForStaff = () => document.documentElement.dataset.role === 'staff';
let spoken = 'en';
let sentences = {};
let hasMore = false;
// What was asked for last: somebody may choose a language while a page still loads words of another.
let wanted = spoken;
let isMoreWanted = false;
const subjects = new Set();

export const language = () => spoken;
async function load() {
  const [code, isMore, named] = [wanted, isMoreWanted, [...subjects]];
  const { first, more, staff } = LOADS[code];
  const parts = await Promise.all([first(), isMore && more(), isForStaff() && staff(), ...named.map((name) => import(`./${name}_${code}.js`))]);
  if (code !== wanted || isMore !== isMoreWanted || named.length !== subjects.size) return load();
  sentences = Object.assign({}, ...parts.map((part) => part.default));
  [spoken, hasMore] = [code, isMore];
  return undefined;
}
/** Speak the language that the reader has chosen, or else that of their browser. */
export async function loadWords(asked = '', isMoreNeeded = isMoreWanted) {
  wanted = [asked, ...wished()].find(isKnown) ?? 'en';
  isMoreWanted = isMoreNeeded;
  await load();
}
/** Load what all other pages say, and what is said of troubles. */
export const loadMoreWords = async () => hasMore || loadWords(wanted, true);
/** Load the sentences of one subject, such as `chart`. A failure does not keep other words from loading later. */
export async function loadWordsOf(subject) {
  await import(`./${subject}_${wanted}.js`);
  subjects.add(subject);
  await load();
}
export async function chooseLanguage(code) {
  try {
    localStorage.setItem(KEPT, code);
  } catch { /* It holds until the page is closed. */ }
  await loadWords(code);
}
// Dates and numbers as in the reader's own region, where it is of the chosen language.
export const locale = () => navigator.languages.find((tag) => tag.startsWith(language())) ?? language();

const formats = new Map();
/** Making one of Intl's formats takes far longer than using it, and a chart has thousands of dates and numbers. */
function formatOf(Kind, tag, options = {}) {
  const key = JSON.stringify([Kind.name, tag, options, new Date(0).getTimezoneOffset()]);
  if (!formats.has(key)) formats.set(key, new Kind(tag, options));
  return formats.get(key);
}

function sentence(key, places) {
  const found = sentences[key];
  if (found === undefined || typeof found === 'string') return found;
  return found[formatOf(Intl.PluralRules, language()).select(places.count)] ?? found.other;
}
export const hasWords = (key) => sentence(key, { count: 1 }) !== undefined;

/** A sentence as text. */
export const words = (key, places = {}) =>
  (sentence(key, places) ?? key).replace(/\{(\w+)\}/g, (_, name) => String(places[name] ?? ''));

/** A sentence whose places may be elements, as a list of what to append. */
export const wordsWith = (key, places) =>
  (sentence(key, places) ?? key).split(/\{(\w+)\}/).map((piece, i) => (i % 2 ? places[piece] : piece));

export const listed = (items) => formatOf(Intl.ListFormat, language(), { type: 'conjunction' }).format(items);
/** A number with six digits that count; of a larger one, all before its decimal sign. */
export const number = (value) => {
  const whole = String(Math.trunc(Math.abs(value))).length;
  return formatOf(Intl.NumberFormat, locale(), { maximumSignificantDigits: Math.min(Math.max(6, whole), 21) }).format(value);
};

const dated = (moment, options) => {
  const date = new Date(moment);
  return Number.isNaN(date.getTime()) ? String(moment) : formatOf(Intl.DateTimeFormat, locale(), options).format(date);
};
export const day = (moment) => dated(moment, { dateStyle: 'long' });
/** "2 Feb", with the year unless it is this one. */
export function shortDay(moment) {
  const isThisYear = new Date(moment).getFullYear() === new Date().getFullYear();
  return dated(moment, { day: 'numeric', month: 'short', year: isThisYear ? undefined : 'numeric' });
}
/** "2 Feb", where the year goes without saying. */
export const dayAndMonth = (moment) => dated(moment, { day: 'numeric', month: 'short' });
export const time = (moment) => dated(moment, { dateStyle: 'medium', timeStyle: 'short' });
/** A birth date is the same day in every time zone. */
export const birthday = (date) => (date.length === 10 ? day(`${date}T12:00`) : stated(date));
/** A date of a record with the name of its month written out. */
export const dateInFull = (moment) => (moment.length > 10 ? day(moment) : birthday(moment));
/** A date of a record, as exactly as it is stated: a year, a month, a day. */
export function stated(moment) {
  if (/^\d{4}$/.test(moment)) return moment;
  if (/^\d{4}-\d\d$/.test(moment)) return dated(`${moment}-15`, { year: 'numeric', month: 'long' });
  // A browser would guess whether 05.01.2027 is in January or in May.
  if (!/^\d{4}-\d\d-\d\d/.test(moment) || Number.isNaN(Date.parse(moment))) return moment;
  return dated(moment.length === 10 ? `${moment}T12:00` : moment, { dateStyle: 'medium' });
}
