// Which letters somebody has read.
import { loadMoreWords, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { doing, h, present } from '../view.js';

/**
 * The trail has only a record's main category, which for a discharge summary may be "condition". The list of records has all.
 * @param {{ categories: string[] }} record
 */
const isLetter = ({ categories }) => categories.includes('document') || categories.includes('note');

/**
 * A button that shows the titles. That is a read by the patient, so it happens only on demand.
 * @param {any} here with her `account`
 * @param {import('./visits.js').Visit} visit
 */
export function lettersButton(here, { came, lines }) {
  const ids = new Set(lines.map(({ record }) => record).filter(Boolean));
  if (came !== 'read' || !ids.size) return omitted;

  async function showTitles() {
    const [{ recordTitles }, records] = await Promise.all([import('../record_titles.js'), here.account.list('records'), here.verify(), loadMoreWords()]);
    const read = /** @type {any[]} */ (records).filter(({ record }) => ids.has(record));
    const letters = read.filter(isLetter).map((letter) => ({ ...letter, chart: letter.patient }));
    const isComplete = read.length === ids.size;
    place.replaceChildren(...present([
      letters.length > 0 && recordTitles(here, letters),
      !letters.length && isComplete && html`<p class="soft">${words('activity.noLetters')}</p>`,
      !isComplete && html`<p class="soft">${words('activity.lettersElsewhere')}</p>`,
    ]));
    place.focus();
  }
  const place = h('div', { class: 'letter-titles', tabindex: '-1' },
    h('button', { class: 'link', onclick: doing(showTitles) }, words('activity.letters')),
    h('p', { class: 'soft' }, words('activity.ownRead')));
  return place;
}
