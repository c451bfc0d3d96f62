"""Parses XML from outside into an ElementTree, in any usual encoding and within fixed limits."""

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from html.entities import name2codepoint
from typing import NoReturn
from xml.etree.ElementTree import Element, TreeBuilder
from xml.parsers import expat

from node.formats.markup import INLINE_ELEMENTS
from node.formats.text_extraction import decode_stored

ELEMENTS_MAX = 1_000_000
DEPTH_MAX = 200
_DECLARATION = re.compile(rb"""<\?xml\s[^>]{0,100}?encoding\s*=\s*["']([\w.-]{1,40})["']""")
_ENTITY = re.compile(r"&(?!(?:amp|lt|gt|quot);)([A-Za-z0-9]{2,8});")


class XmlError(ValueError):
    """A document is not well-formed XML, or not safe to read."""

    def __init__(self, reason: str, line: int = 0) -> None:
        """Say what is wrong, and in which line if that is known."""
        super().__init__(f"{reason} in line {line}" if line else reason)
        self.reason = reason


@contextmanager
def xml_parser(
    start: Callable[[str, dict[str, str]], object],
    end: Callable[[str], object],
    text: Callable[[str], object] | None = None,
    *,
    namespace_separator: str | None = None,
) -> Iterator[expat.XMLParserType]:
    """Set up the parser for any XML from outside. It takes text or UTF-8, whatever the document declares.

    Raises:
        XmlError: what it is given within the block is malformed, or declares entities.
    """
    parser = expat.ParserCreate("utf-8", namespace_separator)
    parser.buffer_text = True
    parser.StartElementHandler = start
    parser.EndElementHandler = end
    parser.CharacterDataHandler = text
    # Attack: entities that hold each other grow without bound, and external ones read files or ask other servers.
    parser.EntityDeclHandler = _refuse_entities
    try:
        yield parser
    except expat.ExpatError as error:
        raise XmlError(expat.ErrorString(error.code), error.lineno) from None


def parse_xml(content: bytes) -> Element:
    """Return the root element.

    Raises:
        ValueError: it is no XML, or not safe to read.
    """
    # Counting takes milliseconds, and parsing that many elements takes seconds.
    tags = content.count(b"<")
    if tags > ELEMENTS_MAX and tags - sum(map(content.count, (b"</", b"<\0/", b"<!", b"<?"))) > ELEMENTS_MAX:
        raise ValueError(f"it has more than {ELEMENTS_MAX} elements")
    builder = TreeBuilder()
    with xml_parser(builder.start, builder.end, builder.data, namespace_separator="}") as parser:
        parser.Parse(xml_in_utf8(content), True)
    return _finish_tree(builder.close())


def _finish_tree(root: Element) -> Element:
    """Check the depth, and spell namespaces as ElementTree does. Handlers in Python would double the parser's time."""
    names = {tag: "{" + tag if "}" in tag else tag for tag in {each.tag for each in root.iter()}}
    level = [root]
    for _ in range(DEPTH_MAX):
        below = list[Element]()
        for each in level:
            each.tag = names[each.tag]
            below += each[:]
        if not (level := below):
            return root
    raise ValueError(f"it has more than {DEPTH_MAX} levels")


def _refuse_entities(*_declared: object) -> NoReturn:
    raise XmlError("it declares entities, which are not supported: replace them with their values")


def declared_encoding(beginning: bytes) -> str:
    """Return the code page that the XML declaration in a file's first bytes names; empty if it names none."""
    found = _DECLARATION.search(beginning[:1000])
    name = found[1].decode().lower() if found else ""
    # Unicode shows itself in the bytes. Some programs declare UTF-16 or ASCII, and write UTF-8.
    return "" if name.startswith(("utf", "ucs", "iso-10646", "ascii", "us-ascii")) else name


def xml_in_utf8(content: bytes) -> bytes:
    """Return XML in UTF-8, whatever it declares, with numbers in place of the entities of HTML such as ``&nbsp;``."""
    text = decode_stored(content, declared_encoding(content)).lstrip()
    return _ENTITY.sub(
        lambda found: f"&#{name2codepoint[found[1]]};" if found[1] in name2codepoint else found[0], text
    ).encode(errors="replace")


def local_name(element: Element) -> str:
    """Return an element's name without its namespace."""
    return element.tag.rpartition("}")[2]


def strip_namespaces(root: Element) -> Element:
    """Remove the namespaces from all element names of a tree, and return it."""
    names = {tag: tag.rpartition("}")[2] for tag in {each.tag for each in root.iter()}}
    if any("}" in tag for tag in names):
        for element in root.iter():
            element.tag = names[element.tag]
    return root


def render_text(element: Element) -> str:
    """Return the text in reading order. Only inline markup joins words, and embedded files are left out."""
    if not len(element) and element.get("representation") != "B64":
        return " ".join((element.text or "").split())
    pieces = list[str]()

    def render(each: Element) -> None:
        gap = "" if local_name(each).lower() in INLINE_ELEMENTS else " "
        pieces.extend((gap, "" if each.get("representation") == "B64" else each.text or ""))
        for child in each:
            render(child)
            pieces.append(child.tail or "")
        pieces.append(gap)

    render(element)
    return " ".join("".join(pieces).split())
