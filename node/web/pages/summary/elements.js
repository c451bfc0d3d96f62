// Turns the elements of a FHIR value into words, and names every element that gave none. So nothing is dropped in silence.
import { COMPARATORS, MODIFIER_TEXT_MAX } from '../../js/summary_definition.js';
import { number, words } from '../../words/words.js';
import { isNumber, list, named, numeric, string } from './entries.js';

/** @typedef {Record<string, any>} Fhir A resource or a part of one, as any system may have written it. */

const TIME_UNITS = ['s', 'min', 'h', 'd', 'wk', 'mo', 'a'];
// A handwritten or small "U" is taken for a zero, and "µg" for "mg". So doses have these units in full.
// The patterns match "U", "E", "IU", "I.E.", "ug" or "mcg", alone or before a slash, as in "U/h".
const WRITTEN_OUT = Object.entries({ units: /^(U|\[U\]|E)(?=$|\/)/i, internationalUnits: /^(\[IU\]|I\.?[UE]\.?)(?=$|\/)/i, micrograms: /^([uµμ]g|mcg)(?=$|\/)/i });

/** @param {unknown} value */
export const isComparator = (value) => COMPARATORS.includes(string(value));

/** @param {any} value */
const wordsOf = (value) => (typeof value === 'object' ? named(value) || string(value?.display) || string(value?.code) : String(value)).slice(0, MODIFIER_TEXT_MAX);

/**
 * The end of an extension's address, and its value unless that is only `true`.
 * @param {any} extension
 */
function extensionWords(extension) {
  const parts = [extension, ...list(extension?.extension)].flatMap((part) => Object.entries(part ?? {}));
  const values = parts.filter(([key, value]) => key.startsWith('value') && value !== true && value !== 'true').map(([, value]) => wordsOf(value));
  return [string(extension?.url).split('/').at(-1), values.filter(Boolean).join(', ')].filter(Boolean).join(': ');
}

/**
 * What a reader is told of an element that the page does not know.
 * @param {string} name
 * @param {any} value
 * @returns {string[]}
 */
export const unknownNames = (name, value) => list(value).map((each) => {
  const detail = /extension$/i.test(name) ? extensionWords(each) : wordsOf(each);
  return detail ? `${name} (${detail})` : name;
});

export class Elements {
  /** @type {Map<string, any>} */
  #unread;

  /**
   * @param {Fhir} value
   * @param {string[]} unknown Gets the names of the elements that gave no words.
   */
  constructor(value, unknown) {
    this.#unread = new Map(Object.entries(value).filter(([name, each]) => name !== 'id' && list(each).length > 0 && each !== ''));
    this.unknown = unknown;
  }

  /**
   * Return the words for a complex value, and note the elements that `toWords` has not read.
   * @param {any} value
   * @param {string[]} unknown
   * @param {(elements: Elements) => string} toWords
   */
  static read(value, unknown, toWords) {
    if (!value || typeof value !== 'object' || Array.isArray(value)) return '';
    const elements = new Elements(value, unknown);
    const text = toWords(elements);
    for (const [name, each] of elements.#unread) unknown.push(...unknownNames(name, each));
    return text;
  }

  /**
   * Return an element without reading it.
   * @param {string} name
   */
  peek(name) {
    return this.#unread.get(name);
  }

  /**
   * Accept elements that need no words of their own.
   * @param {string[]} names
   */
  skip(...names) {
    for (const name of names) this.#unread.delete(name);
  }

  /**
   * Return the words for each value of an element that may repeat.
   * @param {string} name
   * @param {(value: any) => string} toWords
   * @returns {string[]}
   */
  each(name, toWords) {
    const values = list(this.peek(name));
    this.skip(name);
    return values.flatMap((value) => {
      const text = toWords(value);
      if (!text) this.unknown.push(...unknownNames(name, value));
      return text || [];
    });
  }

  /**
   * Return the words for an element. If there are some, they fill the place `{text}` of the sentence `key`.
   * @param {string} name
   * @param {(value: any) => string} toWords
   */
  one(name, toWords, key = '') {
    const text = this.each(name, toWords).join(', ');
    return text && key ? words(key, { text }) : text;
  }

  /**
   * As `one`, for an element that has elements.
   * @param {string} name
   * @param {(elements: Elements) => string} toWords
   */
  inner(name, toWords, key = '') {
    return this.one(name, (value) => Elements.read(value, this.unknown, toWords), key);
  }
}

/** @param {unknown} value */
export const numberWords = (value) => (isNumber(value) ? number(numeric(value)) : '');

/** @param {unknown} value */
export const timeUnit = (value) => (TIME_UNITS.includes(string(value)) ? string(value) : '');

/**
 * "4–6 hours".
 * @param {string} amount
 * @param {string} unit
 */
export const spanWords = (amount, unit) => words(`dose.span.${unit}`, { amount, count: amount === '1' ? 1 : 2 });

/**
 * "2.5 mg", "<10 days".
 * @param {Elements} quantity
 */
export function quantityWords(quantity) {
  const value = quantity.one('value', numberWords);
  if (!value) return '';
  const amount = quantity.one('comparator', (each) => (isComparator(each) ? each : '')) + value;
  const [unit, code] = [quantity.one('unit', string), quantity.one('code', string)];
  quantity.skip('system');
  const ofTime = timeUnit(code || unit);
  if (ofTime) return spanWords(amount, ofTime);
  const inFull = WRITTEN_OUT.reduce((text, [name, short]) => text.replace(short, words(`dose.unit.${name}`, { count: value === '1' ? 1 : 2 })), unit || code);
  return `${amount} ${inFull.replace(/[{}]/g, '') || words('chart.noUnit')}`;
}

/**
 * "1 tablet to 2 tablets". Each end keeps its own unit.
 * @param {Elements} range
 */
export function rangeWords(range) {
  const [low, high] = [range.inner('low', quantityWords), range.inner('high', quantityWords)];
  return low || high ? words(!low ? 'dose.atMost' : !high ? 'dose.atLeast' : 'records.between', { low, high, text: low || high }) : '';
}

/**
 * "40 mg a day", "100 mL per 8 hours".
 * @param {Elements} ratio
 */
export function ratioWords(ratio) {
  const amount = ratio.inner('numerator', quantityWords);
  const per = amount && ratio.inner('denominator', quantityWords);
  if (!per) return '';
  const unit = TIME_UNITS.find((each) => spanWords('1', each) === per);
  return words(unit ? `dose.per.${unit}` : 'dose.per', { amount, per });
}
