// A radiologist's report may come as several results, such as technique, findings and impression. It is read as one text.
import { codes, list, named, unique } from './entries.js';

/** @typedef {import('./contents.js').Entry} Entry */
/** @typedef {Record<string, any>} Line */

// FHIR's categories, and HL7's sections for radiology, cardiology and pathology.
const WRITTEN = ['imaging', 'procedure', 'RAD', 'EC', 'SP', 'CP', 'PAT'];

/** @type {(resource: import('./elements.js').Fhir) => boolean} */
const isWritten = ({ category }) => list(category).flatMap(codes).some((code) => WRITTEN.includes(code));

/** @type {(parts: Line[], title: string) => Line} */
function joinParts(parts, title) {
  const all = (/** @type {string} */ field) => unique(parts.flatMap((each) => each[field]));
  const texts = parts.map((part, place) => {
    const needsHeading = part.title !== (parts[place - 1]?.title ?? title);
    return needsHeading ? `${part.title.replace(`${title}: `, '')}: ${part.value}` : part.value;
  });
  const gravest = parts.find(({ mark }) => mark === 'danger') ?? parts.find(({ mark }) => mark) ?? parts.find(({ group }) => !group) ?? parts[0];
  return {
    ...gravest, title, value: texts.join('\n'), isProse: true, test: '', flag: all('flag').join(', '),
    notes: all('notes'), stressed: all('stressed'), records: all('records'), ownRecords: all('ownRecords'),
  };
}

/**
 * Join the lines that are the texts of one written report, in its order.
 * @param {Line[]} lines Those that may be joined have their resources as `texts`.
 * @param {Entry[]} reports
 * @param {import('./stays.js').Find} find
 * @returns {Line[]}
 */
export function withWrittenReports(lines, reports, find) {
  const lineOf = new Map(lines.flatMap((line) => list(line.texts).map((resource) => [resource, line])));
  const shown = new Set(lines);
  // A correction may have a report of its own, with only the changed parts.
  const fullestFirst = [...reports].sort((a, b) => list(b.resource.result).length - list(a.resource.result).length);
  for (const report of fullestFirst) {
    const results = list(report.resource.result).map((each) => find(report, each)).filter((each) => each && (isWritten(each) || isWritten(report.resource)));
    const parts = unique(results.map((each) => lineOf.get(each))).filter((each) => shown.has(each));
    if (!parts.length) continue;
    for (const part of parts) shown.delete(part);
    shown.add(joinParts(parts, named(report.resource.code) || parts[0].title));
  }
  return [...shown];
}
