// Reads an HL7 v2 message that carries one letter or one written report, as a FHIR DocumentReference.
// The node converts messages into records. This only lets a person read the text of an original.
// A message of any other kind is not read at all, because a part of it, such as a remark without its result, would mislead.
import { base64, utf8 } from './bytes.js';

const TEXT_TYPES = ['TX', 'FT', 'ST'];
// The segments that a letter may have without `hasMore`.
const ENVELOPE = ['MSH', 'SFT', 'EVN', 'PID', 'PD1', 'PV1', 'PV2', 'ORC', 'OBR', 'TXA', 'NTE'];
/** @type {Record<string, string>} HL7's tables 0085 and 0123, without the statuses that take a result back. */
const RESULT_STATUSES = { '': '', F: '', U: '', P: 'preliminary', R: 'preliminary', S: 'preliminary', I: 'preliminary', C: 'amended' };
/** @type {Record<string, string>} HL7's table 0271. */
const DOCUMENT_STATUSES = { '': '', AU: '', LA: '', DO: '', DI: 'preliminary', IP: 'preliminary', IN: 'preliminary', PA: 'preliminary' };
/** @type {Record<string, string>} HL7's table 0273. */
const AVAILABILITIES = { CA: 'entered-in-error', OB: 'superseded' };

class Segment {
  #fields;
  #delimiters;

  /**
   * @param {string} line
   * @param {string} delimiters Of fields, components, repetitions, escapes and subcomponents.
   */
  constructor(line, delimiters) {
    const [name, ...fields] = line.split(delimiters[0]);
    this.name = name;
    // The delimiter itself is MSH-1.
    this.#fields = name === 'MSH' ? ['', '', ...fields] : ['', ...fields];
    this.#delimiters = delimiters;
  }

  /** @type {(field: number, component?: number) => string} Of the first repetition. */
  value(field, component = 1) {
    const [first] = (this.#fields[field] ?? '').split(this.#delimiters[2]);
    return this.#unescape(first.split(this.#delimiters[1])[component - 1] ?? '').trim();
  }

  /** @type {(field: number) => string} The name of a code, or else the code. */
  named(field) {
    return this.value(field, 2) || this.value(field);
  }

  /** @type {(field: number) => string} Each repetition is a line. */
  text(field) {
    return (this.#fields[field] ?? '').split(this.#delimiters[2]).map((each) => this.#unescape(each)).join('\n');
  }

  /** @type {(field: number) => string | undefined} */
  day(field) {
    return dayOfTimestamp(this.value(field));
  }

  /** @param {string} text An escape sequence that is not listed here stays as it was sent. */
  #unescape(text) {
    const [field, component, repetition, escape, subcomponent] = this.#delimiters;
    const known = new Map(Object.entries({ F: field, S: component, R: repetition, E: escape, T: subcomponent, H: '', N: '', '.br': '\n', '.sp': '\n', X0A: '\n', X0D0A: '\n' }));
    const pieces = text.split(escape);
    let unescaped = pieces[0];
    for (let at = 1; at < pieces.length; at += 1) {
      const isSequence = at + 1 < pieces.length && known.has(pieces[at]);
      unescaped += isSequence ? known.get(pieces[at]) + pieces[at + 1] : escape + pieces[at];
      if (isSequence) at += 1;
    }
    return unescaped;
  }
}

/** @type {(timestamp: string | null | undefined) => string | undefined} The day of a time in HL7 v2 or CDA, as exactly as it is stated. */
export const dayOfTimestamp = (timestamp) => timestamp?.match(/^(\d{4})(\d\d)?(\d\d)?/)?.slice(1).filter(Boolean).join('-');

/** @type {(result: Segment) => boolean} A flag or a unit makes it a finding. */
const isText = (result) => TEXT_TYPES.includes(result.value(2)) && !result.value(6) && ['', 'N'].includes(result.value(8));

/** @type {(segments: Segment[], title: string) => string} A result's name heads its lines, unless it is the title. */
function writtenIn(segments, title) {
  let heading = title;
  return segments.flatMap((segment) => {
    if (segment.name === 'NTE') return [segment.text(3)];
    if (segment.name !== 'OBX' || !isText(segment)) return [];
    const before = heading;
    heading = segment.named(3) || before;
    return heading === before ? [segment.text(5)] : ['', `${heading}:`, segment.text(5)];
  }).join('\n');
}

/**
 * Return the letter in a message, and whether the message `hasMore`; null if it carries none.
 * @param {string} message
 */
export function readMessage(message) {
  // After "MSH" come the delimiters of fields, components, repetitions, escapes and subcomponents.
  const delimiters = message.slice(3, 8);
  const segments = message.split('\n').filter(Boolean).map((line) => new Segment(line, delimiters));
  const all = (/** @type {string[]} */ ...names) => segments.filter(({ name }) => names.includes(name));
  const [headers, patients, subjects] = [all('MSH'), all('PID'), all('TXA').length ? all('TXA') : all('OBR')];
  if (!message.startsWith('MSH') || [headers, patients, subjects].some(({ length }) => length !== 1)) return null;
  const [[header], [patient], [subject]] = [headers, patients, subjects];
  // A document has a TXA: its type is field 2, its date 4, its status 17 and its availability 19. A report has an OBR:
  // its name is field 4, its date 7 and its status 25. An OBX has its type in 2, and its status in 11.
  const isDocument = subject.name === 'TXA';
  const results = all('OBX');
  const statuses = [
    isDocument ? DOCUMENT_STATUSES[subject.value(17)] : RESULT_STATUSES[subject.value(25)],
    ...results.map((each) => RESULT_STATUSES[each.value(11)]),
  ];
  // ED is an embedded file. A status that the tables above lack makes the message unreadable here.
  const isWritten = results.some(isText) && results.every((each) => isText(each) || each.value(2) === 'ED');
  if (!isWritten || statuses.some((each) => typeof each !== 'string')) return null;
  // The events T05 and T06 add to a document, and T11 cancels one.
  const event = header.value(9, 2);
  const title = subject.named(isDocument ? 2 : 4);
  const author = [6, 3, 2].map((component) => subject.value(9, component)).filter(Boolean).join(' ');
  const resource = {
    resourceType: 'DocumentReference',
    type: { text: title },
    relatesTo: ['T05', 'T06'].includes(event) ? [{ code: 'appends' }] : [],
    status: isDocument ? AVAILABILITIES[event === 'T11' ? 'CA' : subject.value(19)] : undefined,
    docStatus: statuses.find(Boolean),
    date: subject.day(isDocument ? 4 : 7) ?? header.day(7),
    letterhead: { name: `${patient.value(5, 2)} ${patient.value(5)}`.trim(), born: patient.day(7), authors: isDocument ? [author] : [] },
    content: [{ attachment: { contentType: 'text/plain; charset=utf-8', data: base64(utf8(writtenIn(segments, title))) } }],
  };
  return { resource, hasMore: segments.some((each) => (each.name === 'OBX' ? !isText(each) : !ENVELOPE.includes(each.name))) };
}
