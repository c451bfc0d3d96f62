// Notes, with their authors and their text.
import { plainText, textOf } from '../../js/note_text.js';
import { words } from '../../words/words.js';
import { newestFirst } from './dates.js';
import { alike, byWhom, hasCode, line, list, named, Section, string, TAG, unique } from './entries.js';

const OPENING_MAX = 90;
// LOINC's codes for the sections of a document.
const SECTION_CODES = {
  allergies: ['48765-2', '10155-0', '11382-9'],
  medicines: ['10160-0', '10183-2', '75311-1', '29549-3', '42346-7', '19009-0', '57828-6'],
  problems: ['11450-4', '11535-2', '29548-5', '46241-6', '29308-4', '57852-6', '78375-3'],
};
const sectionsOf = (holder, depth = 0) => (depth > 8 ? [] : list(holder.section).filter(Boolean).flatMap((each) => [each, ...sectionsOf(each, depth + 1)]));
const sectionText = (section) => [string(section.title), plainText(string(section.text?.div))].filter(Boolean).join('\n');

/** The first words that say something: no heading, no date. */
function opening(text) {
  const lines = text.split('\n', 50).map((each) => each.replace(/^[-*\s]+/, '').trim());
  const first = lines.find((each) => each && !/^(#|\d{4}-\d\d-\d\d$)/.test(each))?.replace(TAG, '') ?? '';
  return first.length > OPENING_MAX ? `${first.slice(0, OPENING_MAX)}…` : first;
}

function written(entry) {
  const { resource = {} } = entry;
  const files = [...list(resource.presentedForm), ...list(resource.content).map((each) => each?.attachment)].filter(Boolean);
  const sections = sectionsOf(resource).map(sectionText);
  const text = entry.text || files.map(({ contentType, data }) => textOf(string(data), string(contentType))).find(Boolean)
    || sections.join('\n\n').trim() || string(resource.summary);
  const title = named(resource.type) || named(resource.code) || [resource.title, resource.description, files[0]?.title].map(string).find(Boolean);
  return { ...entry, text, fileType: string(files[0]?.contentType), title: title || words('chart.note') };
}

/** Lines with the text that documents have about the subject of the section `id`, as `passage`. Nothing in that text is interpreted. */
export function passages(id, compositions) {
  const found = compositions.flatMap((entry) => sectionsOf(entry.resource).filter(({ code }) => hasCode(code, ...SECTION_CODES[id] ?? [])).map((section) => ({
    ...entry, title: unique([string(section.title), string(entry.resource.title)]).join(', ') || words('chart.note'),
    passage: [plainText(string(section.text?.div)), ...sectionsOf(section).map(sectionText)].filter(Boolean).join('\n'),
  })));
  return alike(found, ({ title, passage, hospital }) => [title, passage, hospital]).sort(([a], [b]) => newestFirst(a, b) || a.record.localeCompare(b.record))
    .map((same) => line(same, { title: same[0].title, passage: same[0].passage, mark: 'check', notes: [words('chart.passage')] }));
}

export function notes(entries, find) {
  const section = new Section('notes');
  const standing = section.without('chart.left.replaced', section.valid(entries), ({ resource }) => resource.status === 'superseded');
  // The same text may be in a document and in a report.
  section.lines.push(...alike(standing.map(written), ({ text, record, hospital }) => [text || record, hospital]).map((same) => {
    const [newest] = same;
    const { resource, title, text, fileType } = newest;
    return line(same, {
      title, text, value: opening(text),
      notes: [byWhom(find, newest, resource.author, resource.performer, resource.assessor), resource.docStatus === 'preliminary' && words('chart.preliminary'),
        !text && (fileType ? words('chart.file', { type: fileType }) : words('chart.noText'))],
    });
  }));
  return section.done();
}
