// Reads the narrative of a CDA document as a FHIR Composition. Its coded entries are not read.
import { plainText } from './note_text.js';

const DEPTH_MAX = 4;
const ROOT = /<(?:[\w.-]+:)?ClinicalDocument[\s>/]/;
const COMMENT = /<!--[^]*?(?:-->|$)/g;

/**
 * The content of the first element of this name.
 * @param {string} xml
 * @param {string} name
 */
function contentOf(xml, name) {
  const [start, end] = [`<${name}(\\s[^<>]*)?(?<!/)>`, `</${name}\\s*>`].map((pattern) => new RegExp(pattern).exec(xml));
  return start && end ? xml.slice(start.index + start[0].length, end.index) : '';
}

/**
 * An attribute of the first element of this name.
 * @param {string} xml
 * @param {string} name
 * @param {string} attribute
 */
const attributeOf = (xml, name, attribute) =>
  new RegExp(`<${name}\\s[^<>]*>`).exec(xml)?.[0].match(new RegExp(`\\s${attribute}\\s*=\\s*["']([^"']*)`))?.[1] ?? '';

/** @param {string} xml */
function sectionOf(xml) {
  const [head] = xml.split(/<entry[\s>]/, 1);
  const div = contentOf(head, 'text').replace(/\s+/g, ' ').replace(/<\/(paragraph|item|caption)>/g, '<br>').replace(/<\/t[dh]> ?(?=<t[dh])/g, ' | ');
  return { title: plainText(contentOf(head, 'title')), code: { coding: [{ code: attributeOf(head, 'code', 'code') }] }, text: { div } };
}

/**
 * Put each section into the one that has not ended before it. Those below `DEPTH_MAX` stand beside their parents.
 * @param {string[]} pieces Each from the start of a section to the start of the next.
 */
function nested(pieces) {
  /** @type {{ section?: object[] }[]} */
  const open = [{ section: [] }];
  for (const xml of pieces) {
    const section = { ...sectionOf(xml), section: [] };
    open[Math.min(open.length, DEPTH_MAX) - 1].section?.push(section);
    open.push(section);
    open.length = Math.max(1, open.length - (xml.match(/<\/section\s*>/g)?.length ?? 0));
  }
  return open[0].section;
}

/**
 * Return the title, the day and the sections of a CDA document; null if the text is none.
 * @param {string} text
 */
export function compositionInCda(text) {
  const xml = text.replace(COMMENT, '');
  if (!ROOT.test(xml.match(/<[^?!][^<>]*>/)?.[0] ?? '')) return null;
  const [header, ...sections] = xml.replace(/<(\/?)[\w.-]+:/g, '<$1').split(/<section(?=[\s>])/);
  const date = attributeOf(header, 'effectiveTime', 'value').match(/^(\d{4})(\d\d)?(\d\d)?/)?.slice(1).filter(Boolean).join('-');
  return { resourceType: 'Composition', title: plainText(contentOf(header, 'title')), date, section: nested(sections) };
}
