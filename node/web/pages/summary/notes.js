// Notes, with their authors and their text.
import { flatten } from '../../js/markup.js';
import { blocksOfFile } from '../../js/note_text.js';
import { words } from '../../words/words.js';
import { describedImageFiles, isDisputed, isImageStudy, isMessage } from './derived.js';
import { alike, byWhom, line, list, named, Section, string, TAG, unique } from './entries.js';
import { sectionBlocks, sectionsOf } from './passages.js';

const OPENING_MAX = 90;

/** The first words that say something: no heading, no date. */
function opening(text) {
  const lines = text.split('\n', 50).map((each) => each.replace(/^[-*\s]+/, '').trim());
  const first = lines.find((each) => each && !/^(#|\d{4}-\d\d-\d\d$)/.test(each))?.replace(TAG, '') ?? '';
  return first.length > OPENING_MAX ? `${first.slice(0, OPENING_MAX)}…` : first;
}

const ADDENDUM = /\b(addendum|nachtrag)\b/i;

/** An addendum has the type of its letter, and must not pass for a newer version of it. */
export function withAddendumMark(title, resource) {
  const { description, relatesTo } = resource;
  const isAddendum = string(description).search(ADDENDUM) === 0 || list(relatesTo).some((each) => each?.code === 'appends');
  return isAddendum && !ADDENDUM.test(title) ? words('chart.addendum', { title }) : title;
}

export function written(entry) {
  const { resource = {} } = entry;
  const files = [...list(resource.presentedForm), ...list(resource.content).map((each) => each?.attachment)].filter(Boolean);
  const blocks = [[entry.text], ...files.map(({ contentType, data }) => blocksOfFile(string(data), string(contentType))),
    sectionsOf(resource).flatMap(sectionBlocks), [string(resource.summary)]].find(([first]) => first) ?? [];
  const title = named(resource.type) || named(resource.code) || [resource.title, resource.description, files[0]?.title, entry.details?.name].map(string).find(Boolean);
  return { ...entry, blocks, text: flatten(blocks), fileType: string(files[0]?.contentType), title: withAddendumMark(title || words(isMessage(entry) ? 'chart.message' : 'chart.note'), resource) };
}

/** A DocumentReference that holds only a C-CDA is no letter of its own. Nor is a file whose images are described. */
export function withoutEnvelopes(entries) {
  const withLetter = new Set(entries.filter(({ type }) => type === 'Composition').map(({ record }) => record));
  const isEnvelope = ({ content, docStatus }) => list(content).length === 1 && /xml|json|cda/i.test(list(content)[0]?.attachment?.contentType) && docStatus !== 'preliminary';
  const isImageFile = describedImageFiles(entries);
  return entries.filter((entry) => !(withLetter.has(entry.record) && isEnvelope(entry.resource)) && !isImageFile(entry));
}

export function notes(entries, find) {
  const section = new Section('notes');
  const standing = section.without('chart.left.replaced', section.valid(entries), ({ resource }) => resource.status === 'superseded');
  // The same text may be in a document and in a report.
  section.lines.push(...alike(withoutEnvelopes(standing).map(written), ({ text, record, hospital }) => [text || record, hospital]).map((same) => {
    const [newest] = same;
    const { resource, title, text, fileType } = newest;
    const dispute = isDisputed(newest) && string(resource.description);
    return line(same, {
      mark: dispute ? 'check' : '',
      ...newest.details?.hasFailed && { date: words('chart.noFileDetails') },
      title, text, blocks: newest.blocks, attachedTo: resource, value: opening(text) === title || isMessage(newest) || resource.section ? '' : opening(text), stressed: unique([newest.outdatedNote, dispute]),
      notes: [dispute, byWhom(find, newest, resource.author, resource.performer, resource.assessor), resource.docStatus === 'preliminary' && words('chart.preliminary'),
        newest.outdatedNote, isImageStudy(newest) ? words('timeline.kind.image') : !text && !newest.details && (fileType ? words('chart.file', { type: fileType }) : words('chart.noText'))],
    });
  }));
  return section.done();
}
