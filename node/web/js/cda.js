// Reads the narrative of a CDA document as a FHIR Composition, and a scanned one as a DocumentReference.
// The node converts the coded entries into records of their own.
import { base64, utf8 } from './bytes.js';

const DEPTH_MAX = 4;

/** @type {(parent: Element, path: string) => Element[]} */
const elementsAt = (parent, path) => path.split('/')
  .reduce((found, name) => found.flatMap((each) => [...each.children].filter(({ localName }) => localName === name)), [parent]);

/** @type {(parent: Element) => string} */
const titleOf = (parent) => elementsAt(parent, 'title')[0]?.textContent?.replace(/\s+/g, ' ').trim() ?? '';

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
  const date = elementsAt(root, 'effectiveTime')[0]?.getAttribute('value')?.match(/^(\d{4})(\d\d)?(\d\d)?/)?.slice(1).filter(Boolean).join('-');
  const [file] = elementsAt(root, 'component/nonXMLBody/text');
  if (file) return { resourceType: 'DocumentReference', description: titleOf(root), date, content: [{ attachment: readAttachment(file) }] };
  const section = elementsAt(root, 'component/structuredBody/component/section').map((each) => readSection(each, 1));
  return { resourceType: 'Composition', title: titleOf(root), date, section };
}
