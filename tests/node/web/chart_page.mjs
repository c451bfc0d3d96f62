// A patient's chart in jsdom, as the screen and paper would show it.
import { readFileSync } from 'node:fs';
import './document.mjs';
import { readChart } from './chart_reader.mjs';

export { NOW, openChart } from './chart_reader.mjs';

const sheet = new document.defaultView.CSSStyleSheet();
sheet.replaceSync(['style.css', 'styles/chart.css'].map((name) => readFileSync(new URL(`../../../node/web/${name}`, import.meta.url), 'utf8')).join('\n'));

/** The selectors of the real style sheets that hide and show things on a laptop's `screen`, or in `print`. */
function rulesOf(medium) {
  const other = medium === 'print' ? /screen|max-width/ : /print|max-width/;
  const applies = (media) => [...media].some((query) => !other.test(query));
  const rules = [...sheet.cssRules].flatMap((rule) => (rule.media && applies(rule.media) ? [...rule.cssRules] : [rule])).filter((rule) => rule.style);
  const selector = (pattern) => rules.filter(({ style }) => pattern.test(style.cssText)).map(({ selectorText }) => selectorText.replace('::details-content', '')).filter((each) => !each.includes('::')).join(', ');
  return { hides: selector(/display: none/), forces: selector(/display: (?!none)[\w-]+ !important/), unfolds: selector(/content-visibility: visible/) };
}

const RULES = { screen: rulesOf('screen'), print: rulesOf('print') };

/** Read what is in sight on a medium. */
export function sightOf(page, medium = 'screen') {
  const [hidden, forced, unfolded] = Object.values(RULES[medium]).map((selector) => new Set(selector ? page.querySelectorAll(selector) : []));
  return readChart(page, { isHidden: (node) => node.hasAttribute('hidden') || (hidden.has(node) && !forced.has(node)), isUnfolded: (node) => unfolded.has(node) });
}
