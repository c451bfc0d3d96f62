// The sections of the summary as a patient gets them, on her pages and on paper.
import { hasWords, words } from '../../words/words.js';

/** @typedef {import('./contents.js').Contents} Contents */

export const PLAIN_ORDER = ['alerts', 'allergies', 'medicines', 'results', 'problems', 'immunisations', 'devices', 'procedures', 'notes', 'questionnaires'];

/** @param {string} id */
export const plainSectionTitle = (id) => words(hasWords(`plain.section.${id}`) ? `plain.section.${id}` : `chart.section.${id}`);

/**
 * A medicine that a newer list lacks is a question for the patient to ask, and never advice to stop.
 * `isUnlisted`: it counts as current, although such a list lacks it. The group 'omitted': its own sender's list does.
 * @param {import('./contents.js').Line} line
 */
function asQuestion(line) {
  if (!line.isUnlisted && line.group !== 'omitted') return line;
  const reason = line.heading ? [line.heading] : [];
  return { ...line, group: 'unlisted', heading: words('plain.askToday'), notes: [...reason, ...line.notes], stressed: [...reason, ...line.stressed] };
}

/**
 * A section for a patient, to whom the answers of a questionnaire are no test results.
 * The summary has those among the results, in the group 'history'.
 * @param {Contents} contents
 * @param {string} id
 * @returns {import('./contents.js').Section}
 */
export function plainSection(contents, id) {
  if (id === 'questionnaires') return { id, leftOut: [], lines: contents.section('results').lines.filter(({ group }) => group === 'history').map((line) => ({ ...line, group: '' })) };
  const section = contents.section(id);
  if (id === 'medicines') return { ...section, lines: section.lines.map(asQuestion) };
  return { ...section, lines: section.lines.filter(({ group }) => id !== 'results' || group !== 'history') };
}
