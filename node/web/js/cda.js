// Reads the narrative of a CDA document as a FHIR Composition, and a scanned one as a DocumentReference.
// The node converts the coded entries into records of their own. Both get a `letterhead`, which only the letter's view reads.
import { base64, utf8 } from './bytes.js';
import { dayOfTimestamp } from './hl7_text.js';

const DEPTH_MAX = 4;

/** @type {(parent: Element, path: string) => Element[]} */
const elementsAt = (parent, path) => path.split('/')
  .reduce((found, name) => found.flatMap((each) => [...each.children].filter(({ localName }) => localName === name)), [parent]);

/** @type {(node: Node | undefined) => string} */
const textIn = (node) => node?.textContent?.replace(/\s+/g, ' ').trim() ?? '';

/** @type {(parent: Element) => string} */
const titleOf = (parent) => textIn(elementsAt(parent, 'title')[0]);

/** @type {(parent: Element, path: string) => string | undefined} */
const dayAt = (parent, path) => dayOfTimestamp(elementsAt(parent, path)[0]?.getAttribute('value'));

/** @type {(person: Element) => string} The first name that a person has. */
function nameOf(person) {
  const [name] = elementsAt(person, 'name');
  return name?.children.length ? [...name.childNodes].filter((part) => part.nodeType !== part.COMMENT_NODE).map(textIn).filter(Boolean).join(' ') : textIn(name);
}

/** @param {Element} root */
function readLetterhead(root) {
  const patients = elementsAt(root, 'recordTarget/patientRole/patient');
  return {
    name: patients.map(nameOf).join(', '),
    born: patients.length === 1 ? dayAt(patients[0], 'birthTime') : undefined,
    authors: elementsAt(root, 'author/assignedAuthor/assignedPerson').map(nameOf),
  };
}

/** @type {(section: Element, depth: number) => object} Sections below `DEPTH_MAX` stand beside their parents. */
function readSection(section, depth) {
  const inner = depth < DEPTH_MAX ? elementsAt(section, 'component/section') : depth === DEPTH_MAX ? [...section.getElementsByTagNameNS('*', 'section')] : [];
  return {
    title: titleOf(section),
    code: { coding: ['code', 'code/translation'].flatMap((path) => elementsAt(section, path)).map((each) => ({ code: each.getAttribute('code') })) },
    text: { div: elementsAt(section, 'text').map(({ outerHTML }) => outerHTML).join('') },
    section: inner.map((each) => readSection(each, depth + 1)),
  };
}

/** @param {Element} body The `text` of a `nonXMLBody`. */
function readAttachment(body) {
  const content = [...body.childNodes].filter((node) => node.nodeType === node.TEXT_NODE || node.nodeType === node.CDATA_SECTION_NODE).map((node) => node.textContent).join('');
  return {
    // A compressed body is not unpacked here, so it must not be read as its stated type.
    contentType: body.hasAttribute('compression') ? 'application/octet-stream' : body.getAttribute('mediaType') ?? 'text/plain',
    data: body.getAttribute('representation') === 'B64' ? content.replace(/\s/g, '') : base64(utf8(content.trim())),
  };
}

/**
 * Return the title, the day and the body of a CDA document; null if the XML is none.
 * @param {Element} root
 */
export function readCda(root) {
  if (root.localName !== 'ClinicalDocument') return null;
  const date = dayAt(root, 'effectiveTime');
  const letterhead = readLetterhead(root);
  const [file] = elementsAt(root, 'component/nonXMLBody/text');
  if (file) return { resourceType: 'DocumentReference', description: titleOf(root), date, letterhead, content: [{ attachment: readAttachment(file) }] };
  const section = elementsAt(root, 'component/structuredBody/component/section').map((each) => readSection(each, 1));
  return { resourceType: 'Composition', title: titleOf(root), date, letterhead, section };
}
