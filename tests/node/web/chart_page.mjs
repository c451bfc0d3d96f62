// A patient's chart in jsdom, as the screen and paper would show it.
import { readFileSync } from 'node:fs';
import './document.mjs';
import { readChart } from './chart_reader.mjs';

export { NOW, openChart } from './chart_reader.mjs';

/** The selectors of the real style sheets that hide and show things on a laptop's `screen`, or in `print`. jsdom cannot parse these sheets. */
function rulesOf(medium) {
  const sheets = ['style.css', 'styles/chart.css'].map((name) => readFileSync(new URL(`../../../node/web/${name}`, import.meta.url), 'utf8')).join('\n');
  const other = medium === 'print' ? /screen|max-width/ : /print|max-width/;
  const applying = sheets.replace(/\/\*.*?\*\//gs, '')
    .replace(/@media([^{]*)\{((?:[^{}]*\{[^{}]*\})*)\s*\}/g, (_, media, inner) => (media.split(',').every((each) => other.test(each)) ? '' : inner));
  const rules = [...applying.matchAll(/([^{}]+)\{([^{}]*)\}/g)];
  const selector = (pattern) => rules.filter(([, , body]) => pattern.test(body)).map(([, head]) => head.trim().replace('::details-content', '')).filter((each) => !each.includes('::')).join(', ');
  return { hides: selector(/display: none/), forces: selector(/display: (?!none)[\w-]+ !important/), unfolds: selector(/content-visibility: visible/) };
}

const RULES = { screen: rulesOf('screen'), print: rulesOf('print') };

/** Read what is in sight on a medium. */
export function sightOf(page, medium = 'screen') {
  const [hidden, forced, unfolded] = Object.values(RULES[medium]).map((selector) => new Set(selector ? page.querySelectorAll(selector) : []));
  return readChart(page, { isHidden: (node) => node.hasAttribute('hidden') || (hidden.has(node) && !forced.has(node)), isUnfolded: (node) => unfolded.has(node) });
}
