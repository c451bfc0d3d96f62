// The manual's search. It ranks sections by BM25, and prefers headings, guides, and words that stand together.

/**
 * @typedef {object} Section As `sections` in docs/conf.py writes it.
 * @property {string} address
 * @property {string} page
 * @property {string} heading
 * @property {string[]} passages
 * @property {string} kind
 * @property {number} weight
 *
 * @typedef {object} Language
 * @property {(word: string) => string} stem
 * @property {Set<string>} stopwords
 */

const RESULTS = 15;
const EXCERPT_WORDS = 45;
const USUAL_SECTION_WORDS = 120;
/** Terms that people write as one word or as two. */
const COMPOUNDS = /\b(back|roll|log|sign|set|fail|time|web)[ -](up|back|in|on|over|out|hook)(s?)\b/g;
/** In each line, all words count as the first. */
const SYNONYMS = [
  'erase erasure', 'organisation organization', 'licence license', 'manufacturer maker', 'physician doctor',
  'alarm alert', 'ehr emr', 'tls ssl', 'login logon signin signon sso', 'lost lose', 'stolen steal theft compromised',
  'retain retention', 'recover recovery', 'medicine drug', 'memory ram', 'leave left',
  'prune purge', 'child minor', 'grow growth',
];

/**
 * Returns a function that gives the terms of a text.
 * @param {Language} language
 */
function tokenizer({ stem, stopwords }) {
  const known = new Map(SYNONYMS.flatMap((line) => line.split(' ').map((word, _, [first]) => [stem(word), stem(first)])));
  /** @type {Map<string, string>} */
  const terms = new Map();
  /** @param {string} word */
  const term = (word) => {
    if (!terms.has(word)) terms.set(word, known.get(stem(word)) ?? stem(word));
    return terms.get(word) ?? word;
  };
  return (/** @type {string} */ text) => {
    const words = text.toLowerCase().replace(/['’]s\b/g, '').replace(COMPOUNDS, '$1$2$3').match(/[\p{L}\p{N}]+/gu) ?? [];
    return words.filter((word) => !stopwords.has(word)).map(term);
  };
}

/**
 * Returns the best sections for a question, each with its best passage, and the words that no section has.
 * @param {string} question
 * @param {Section[]} sections
 * @param {Language} language
 */
export function search(question, sections, language) {
  const termsOf = tokenizer(language);
  const texts = sections.map((section) => {
    const passages = section.passages.map(termsOf);
    return { section, passages, body: passages.flat(), heading: termsOf(section.heading), page: termsOf(section.page) };
  });
  const wanted = [...new Set(termsOf(question))].map((term) => {
    const count = texts.filter(({ body, heading }) => body.includes(term) || heading.includes(term)).length;
    return { term, rarity: count && Math.log(1 + texts.length / count) };
  });
  const total = wanted.reduce((sum, { rarity }) => sum + rarity, 0) || 1;
  /** How much of the question these terms cover, from 0 to 1. Rare words count more. */
  const cover = (/** @type {string[]} */ terms) => wanted.reduce((sum, { term, rarity }) => sum + (terms.includes(term) ? rarity : 0), 0) / total;
  const results = texts.map(({ section, passages, body, heading, page }) => {
    const frequency = wanted.reduce((sum, { term, rarity }) => {
      const count = body.filter((each) => each === term).length;
      return sum + rarity * count / (count + 0.6 + 0.6 * body.length / USUAL_SECTION_WORDS);
    }, 0) / total;
    const covers = passages.map(cover);
    const best = Math.max(0, ...covers);
    const match = frequency + best + 1.2 * cover(heading) + 0.4 * cover(page);
    const score = match * cover([...heading, ...page, ...body]) * section.weight;
    return { section, score, passage: section.passages[covers.indexOf(best)] ?? '' };
  });
  const isWanted = (/** @type {string} */ word) => cover(termsOf(word)) > 0;
  return {
    results: results.filter(({ score }) => score > 0).sort((a, b) => b.score - a.score).slice(0, RESULTS),
    unknown: question.split(/\s+/).filter((word) => termsOf(word).some((term) => wanted.some((each) => each.term === term && !each.rarity))),
    isWanted,
  };
}

/**
 * Fills the page of search.html.
 * @param {Document} page
 * @param {string} question
 * @param {Section[]} sections
 * @param {Language} language
 */
export function show(page, question, sections, language) {
  const element = (/** @type {string} */ name, /** @type {(Node | string)[]} */ ...children) => {
    const made = page.createElement(name);
    made.append(...children);
    return made;
  };
  const { results, unknown, isWanted } = search(question, sections, language);
  for (const field of page.querySelectorAll('input[name=q]')) field.setAttribute('value', question);
  const summary = [unknown.length ? `The manual does not have: ${unknown.join(', ')}.` : '', results.length ? 'The best sections:' : 'Type other words.'];
  page.querySelector('.search-summary')?.replaceChildren(summary.join(' '));
  page.querySelector('ul.search')?.replaceChildren(...results.map(({ section, passage }) => {
    const link = element('a', section.heading);
    link.setAttribute('href', section.address);
    const words = passage.split(' ');
    const start = Math.max(0, Math.min(words.findIndex(isWanted) - 10, words.length - EXCERPT_WORDS));
    const excerpt = words.slice(start, start + EXCERPT_WORDS).flatMap((word) => [isWanted(word) ? element('mark', word) : word, ' ']);
    const place = element('small', section.page === section.heading ? section.kind : `${section.kind} · ${section.page}`);
    return element('li', link, place, element('p', start ? '… ' : '', ...excerpt, start + EXCERPT_WORDS < words.length ? '…' : ''));
  }));
}
