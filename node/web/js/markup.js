// Reads XML and HTML from records with the browser's parser. Such a document is inert, and none of its nodes ever enters a page:
// only its text does, and the layout of the elements that are listed here.

/**
 * @typedef {{ blocks: Block[], isHeading: boolean, columns: number, rows: number }} Cell
 * @typedef {string | Cell[][]} Block A text with line breaks, or the rows of a table.
 * @typedef {Block | { heading: string } | { items: Layout[][], start: number | null }} Layout Also a heading, or a list, whose numbers may `start` somewhere.
 */

const DEPTH_MAX = 100;
const SPAN_MAX = 100;
/** @type {(names: string) => Set<string>} */
const setOf = (names) => new Set(names.split(' '));
// The elements of HTML and of CDA's narrative. Of all others, only the text counts.
const ON_OWN_LINE = setOf('p paragraph div br hr pre blockquote address section article header footer h1 h2 h3 h4 h5 h6 ul ol dl list li item dt dd caption tr td th');
const NEVER_SHOWN = setOf('script style head template');
const STRUCK_OUT = setOf('del s strike');
const ROW_GROUPS = setOf('thead tbody tfoot');
const HEADINGS = setOf('h1 h2 h3 h4 h5 h6 caption');
const LISTS = setOf('ul ol list');
const ITEMS = setOf('li item');
const PARAGRAPHS = setOf('p paragraph');
const [LOWERED, RAISED] = ['0123456789+-−', '⁰¹²³⁴⁵⁶⁷⁸⁹⁺⁻⁻'];

const policy = /** @type {any} */ (globalThis).trustedTypes?.createPolicy('inert-markup', { createHTML: String });

/** @type {(text: string, type: DOMParserSupportedType) => Document} */
function parse(text, type) {
  // The content policy blocks `style` attributes also in an inert document, and one may strike a dose out.
  const renamed = text.replace(/<[a-z][^<>]*>/gi, (tag) => tag.replace(/(?<=\s)style(?=\s*=)/i, 'data-style'));
  return new DOMParser().parseFromString(policy ? policy.createHTML(renamed) : renamed, type);
}

/**
 * Return the root of an XML document; null if it is malformed, or declares entities, which could expand without limit.
 * @param {string} text
 */
export function parseXml(text) {
  const parsed = text.includes('<!ENTITY') ? null : parse(text.trimStart(), 'application/xml');
  return parsed && !parsed.getElementsByTagName('parsererror').length ? parsed.documentElement : null;
}

/** @type {(element: Element) => string} */
const nameOf = ({ localName }) => localName.toLowerCase();

/** @type {(text: string) => string} */
const raise = (text) => (/^[\d+−-]+$/.test(text) ? [...text].map((sign) => RAISED[LOWERED.indexOf(sign)]).join('') : text && `^${text}`);

/** @type {(list: Element) => boolean} A list with anything else between its items is read as lines, which keeps their order. */
const isPlainList = (list) => [...list.childNodes].every((node) => (node.nodeType === node.ELEMENT_NODE
  ? ITEMS.has(nameOf(/** @type {Element} */ (node))) || (node === list.firstElementChild && nameOf(/** @type {Element} */ (node)) === 'caption')
  : node.nodeType === node.COMMENT_NODE || !node.textContent?.trim()));

// `closedNames` has the names of the elements with an end tag somewhere in the HTML. It is null for XML, where all have
// one. With `keepsLayout`, headings, paragraphs and lists become blocks of their own.
class BlockReader {
  /** @type {Layout[]} */
  #blocks = [];
  #text = '';
  #closedNames;
  #keepsLayout;

  /**
   * @param {Set<string> | null} closedNames The elements that have an end tag somewhere; null if all have one.
   * @param {boolean} keepsLayout Whether headings, paragraphs and lists are blocks of their own, and not only lines.
   */
  constructor(closedNames, keepsLayout) {
    this.#closedNames = closedNames;
    this.#keepsLayout = keepsLayout;
  }

  /** @type {(parent: Element, depth: number) => Layout[]} */
  read(parent, depth) {
    this.#addChildren(parent, depth);
    this.#endText();
    return this.#blocks;
  }

  #endText() {
    const text = this.#text.split('\n').filter((line) => line.trim()).map((line) => line.replace(/ +/g, ' ').replace(/^ | $/g, '')).join('\n');
    if (text) this.#blocks.push(text.replaceAll('\u00a0', ' '));
    this.#text = '';
  }

  /** @type {(parent: Element, depth: number) => void} */
  #addChildren(parent, depth) {
    for (let node = parent.firstChild; node; node = node.nextSibling) {
      const isElement = node.nodeType === node.ELEMENT_NODE;
      if (isElement && depth < DEPTH_MAX) this.#addElement(/** @type {Element} */ (node), depth + 1);
      else if (isElement || node.nodeType === node.TEXT_NODE || node.nodeType === node.CDATA_SECTION_NODE) {
        const text = node.textContent ?? '';
        this.#text += nameOf(parent) === 'pre' ? text.replaceAll(' ', '\u00a0') : text.replace(/\s+/g, ' ');
      }
    }
  }

  /** @type {(element: Element) => boolean} A forgotten end tag must not delete the rest of a letter. */
  #isDeleted(element) {
    const isMarked = STRUCK_OUT.has(nameOf(element)) || element.getAttribute('revised')?.trim() === 'delete' || /line-through/i.test(element.getAttribute('data-style') ?? '');
    return isMarked && (this.#closedNames?.has(nameOf(element)) ?? true);
  }

  /** @type {(element: Element, depth: number) => Block[]} */
  #blocksIn(element, depth) {
    return this.#isDeleted(element) ? [] : /** @type {Block[]} */ (new BlockReader(this.#closedNames, false).read(element, depth));
  }

  /** @type {(element: Element, depth: number) => void} */
  #addElement(element, depth) {
    const name = nameOf(element);
    if (NEVER_SHOWN.has(name) || this.#isDeleted(element)) return;
    if (name === 'table') this.#addTable(element, depth);
    else if (name === 'sup') this.#text += raise(flatten(this.#blocksIn(element, depth)));
    // A dose of 5 with the footnote 1 must not read as 51.
    else if (name === 'footnote') this.#text += ` [${flatten(this.#blocksIn(element, depth))}] `;
    else if (this.#keepsLayout && HEADINGS.has(name)) this.#addHeading(element, depth);
    else if (this.#keepsLayout && LISTS.has(name) && isPlainList(element)) this.#addList(element, depth);
    else {
      this.#addEdge(name);
      this.#addChildren(element, depth);
      this.#addEdge(name);
    }
  }

  /** @param {string} name */
  #addEdge(name) {
    if (this.#keepsLayout && PARAGRAPHS.has(name)) this.#endText();
    else if (ON_OWN_LINE.has(name)) this.#text += '\n';
  }

  /** @type {(element: Element, depth: number) => void} */
  #addHeading(element, depth) {
    this.#endText();
    const heading = flatten(this.#blocksIn(element, depth));
    if (heading) this.#blocks.push({ heading });
  }

  /** @type {(list: Element, depth: number) => void} A caption stands above the list. */
  #addList(list, depth) {
    for (const caption of [...list.children].filter((each) => !ITEMS.has(nameOf(each)))) this.#addElement(caption, depth + 1);
    this.#endText();
    const items = [...list.children].filter((each) => ITEMS.has(nameOf(each)) && !this.#isDeleted(each))
      .map((item) => new BlockReader(this.#closedNames, true).read(item, depth + 1));
    const isNumbered = nameOf(list) === 'ol' || list.getAttribute('listType') === 'ordered';
    if (items.flat().length) this.#blocks.push({ items, start: isNumbered ? parseInt(list.getAttribute('start') ?? '') || 1 : null });
  }

  /** @type {(table: Element, depth: number) => void} What is no row, such as a caption, stands above the table. */
  #addTable(table, depth) {
    const parts = [...table.children].flatMap((each) => (ROW_GROUPS.has(nameOf(each)) ? [...each.children] : [each]));
    for (const other of parts.filter((each) => nameOf(each) !== 'tr')) this.#addElement(other, depth + 1);
    this.#endText();
    const rows = parts.filter((each) => nameOf(each) === 'tr').map((row) => [...row.children].map((cell) => {
      const [columns, spanned] = ['colspan', 'rowspan'].map((name) => Math.min(SPAN_MAX, Math.max(1, parseInt(cell.getAttribute(name) ?? '') || 1)));
      return { blocks: this.#isDeleted(row) ? [] : this.#blocksIn(cell, depth + 1), isHeading: nameOf(cell) === 'th', columns, rows: spanned };
    }));
    if (rows.length) this.#blocks.push(rows);
  }
}

/** @type {(markup: string, keepsLayout: boolean) => Layout[]} */
function readMarkup(markup, keepsLayout) {
  if (!markup) return [];
  // XML comes first: in HTML, an empty element such as `<sup/>` would swallow what follows.
  const root = parseXml(`<div>${markup}</div>`);
  if (root) return new BlockReader(null, keepsLayout).read(root, 0);
  const closed = new Set(markup.toLowerCase().match(/(?<=<\/)\w+/g));
  return new BlockReader(closed, keepsLayout).read(parse(markup, 'text/html').documentElement, 0);
}

/**
 * Return the texts and tables of HTML, of a FHIR narrative or of a CDA narrative, without what their author has deleted.
 * @param {string} markup
 */
export const readBlocks = (markup) => /** @type {Block[]} */ (readMarkup(markup, false));

/**
 * The same with its headings, paragraphs and lists.
 * @param {string} markup
 */
export const readLayout = (markup) => readMarkup(markup, true);

/**
 * Return blocks as one text, for searching and comparing. An empty cell keeps its place.
 * @param {Block[]} blocks
 * @returns {string}
 */
export const flatten = (blocks) => blocks.map((block) => (typeof block === 'string' ? block
  : block.map((row) => row.map((cell) => flatten(cell.blocks).replaceAll('\n', '; ') || '–').join(' | ')).join('\n'))).join('\n');
