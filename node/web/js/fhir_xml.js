// Reads a FHIR resource in XML as if it were JSON. A list with one item is that item, and most numbers stay text.
import { readCda } from './cda.js';
import { resourceIn } from './fhir.js';
import { parseXml } from './markup.js';
import { decoded } from './note_text.js';

const BYTES_MAX = 16 << 20;
const DEPTH_MAX = 200;
const FHIR = 'http://hl7.org/fhir';
// White space and byte order marks, in UTF-8 or UTF-16. A PDF, too, has a `<` among its first bytes.
const BEFORE_XML = [0x00, 0x09, 0x0a, 0x0d, 0x20, 0xef, 0xbb, 0xbf, 0xfe, 0xff];
const PARSED = new WeakMap();

/** The FHIR resource in a record, in JSON or in XML, or the narrative of CDA as a Composition; null if it is another kind of file. */
export function resourceShown(content) {
  if (!PARSED.has(content)) PARSED.set(content, parseRecord(content));
  return PARSED.get(content);
}

function parseRecord(content) {
  const mayBeXml = content.length <= BYTES_MAX && content.subarray(0, 64).find((byte) => !BEFORE_XML.includes(byte)) === '<'.charCodeAt(0);
  const resource = resourceIn(content);
  if (resource || !mayBeXml) return resource;
  const root = parseXml(decoded(content));
  if (root?.namespaceURI !== FHIR) return root && readCda(root);
  const found = isShallow(root) && valueOf(root);
  return found?.resourceType ? found : null;
}

const isShallow = (element, depth = 0) => depth <= DEPTH_MAX && [...element.children].every((child) => isShallow(child, depth + 1));

function valueOf(element) {
  const [name, text, url, fields] = [element.localName, element.getAttribute('value'), element.getAttribute('url'), new Map()];
  if (name === 'div') return element.outerHTML;
  for (const child of element.children) {
    if (!fields.has(child.localName)) fields.set(child.localName, []);
    fields.get(child.localName).push(valueOf(child));
  }
  if (url) fields.set('url', [url]);
  if (text !== null) {
    return /Boolean$|^doNotPerform$/.test(name) && /^(true|false)$/.test(text) ? text === 'true' : name.endsWith('Integer') ? Number(text) : text;
  }
  if (name === 'contained' || name === 'resource') return [...fields.values()][0]?.[0];
  const said = Object.fromEntries([...fields].map(([key, values]) => [key, values.length > 1 ? values : values[0]]));
  return /^[A-Z]/.test(name) ? { ...said, resourceType: name } : said;
}
