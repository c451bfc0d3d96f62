// Which days each source of the access log has delivered, and the imported files.
import { number, stated, words } from '../../words/words.js';
import { html, omitted } from '../template.js';
import { icon } from '../view.js';
import { lacksOf } from './coverage.js';
import { markingForm } from './mistakes.js';
import { askNode, heading } from './officer.js';
import { table, when } from './table.js';

/**
 * @typedef {import('./coverage.js').SourceDays} SourceDays
 * @typedef {{ delivery: string, source: string, file: string, time: string, lines: number, first: string | null,
 *   last: string | null, is_mistaken: boolean }} Delivery
 */

const FILES_SHOWN = 1000;

/** @param {any} here */
export async function show(here) {
  /** @type {{ deliveries: Delivery[], total: number, coverage: SourceDays[] }} */
  const { deliveries, total, coverage } = await askNode(here, 'deliveries', { from_ms: 0, limit: FILES_SHOWN });
  const titles = ['file', 'source', 'days', 'lines', 'time'].map((title) => words(`deliveries.${title}`));
  return html`${heading('deliveries', words('deliveries.lead'))}<div class="officer stack">
    ${coverage.map(sourceLine)}
    ${deliveries.length ? markingForm(here, table(titles, deliveries.map(row)), (delivery) => ({ delivery }), here.show)
    : html`<p class="none">${words('deliveries.none')}</p>`}
    ${deliveries.length < total ? html`<p class="soft">${words('officer.cut', { shown: number(deliveries.length), total: number(total) })}</p>` : omitted}
  </div>`;
}

/** @param {SourceDays} days */
function sourceLine(days) {
  const places = { source: days.source, first: stated(days.first), last: stated(days.last) };
  const [period, lacks] = [words(days.missing_days ? 'deliveries.period' : 'deliveries.whole', places), lacksOf(days)];
  return lacks.length
    ? html`<p class="card alarm" data-source=${days.source}>${period} ${lacks.join(' ')}</p>`
    : html`<p class="kind" data-source=${days.source}>${icon('check')}${period}</p>`;
}

/** @param {Delivery} each */
const row = ({ delivery, file, source, first, last, lines, time, is_mistaken: isMistaken }) => ({
  cells: [
    // Marking it again finishes what was interrupted, or what was left to a deputy.
    html`<label class="pick"><input type="checkbox" name="delivery" value=${delivery}><span>${file}
      ${isMistaken ? html`<span class="mark">${words('deliveries.mistaken')}</span>` : omitted}</span></label>`,
    source,
    first && last && when(first, () => [...new Set([first, last].map(stated))].join(' – ')),
    html`<data value=${lines}>${number(lines)}</data>`, when(time),
  ],
});
