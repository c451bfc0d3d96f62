"""Splits the narrative of a CDA section into passages, and finds the passages that each entry is about.

A passage that only one entry has names that entry's bare code. Position never decides, because rows and entries may
differ in order.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from xml.etree.ElementTree import Element

from node.formats.analysis.classification import find_context_topics
from node.formats.conversion.cda_values import CdaValueReader, preserve_sensitive_topics
from node.formats.conversion.datatypes import build_coding
from node.formats.xml_tree import render_text

_LINES = ("tr", "item", "paragraph", "caption")
_CONTAINERS = ("table", "thead", "tbody", "tfoot", "list", "td")
_NAME_HEADING = re.compile(
    r"(problem|condition|diagnosis|medication|medicine|drug|substance|allergen|vaccine|procedure|test)s?( name)?|name",
    re.IGNORECASE,
)
_STEM = re.compile(r"[^,:;(\[]*?(?= [0-9]|[,:;(\[]|\Z)")
_CODE = re.compile(r"\b(?:[0-9]{5,18}|[A-Z][0-9]{2}\.[0-9A-Z]{1,4}|[0-9]{3,6}-[0-9])(?![\w-])")
"""A code among words. A shorter number may be a year or a dose."""
_NEXT_SENTENCE = re.compile(r"[.;] +[^\W\d]")
_WORD = re.compile(r"[^\W\d]+")
_CANDIDATES_MAX = 16
"""A name that more passages have identifies none of them. Comparing them all would take quadratic time."""


def find_element_topics(elements: Iterable[Element]) -> frozenset[str]:
    """Return the sensitive topics of some elements' text and codes."""
    texts = list[str]()
    codes = set[tuple[str, str]]()
    for element in elements:
        # Markup may stand within a word, or between two words without a blank.
        texts += (render_text(element), " ".join(" ".join(element.itertext()).split()))
        for each in element.iter():
            texts.append(each.get("displayName", ""))
            if (
                coding := build_coding(each.get("codeSystem", ""), each.get("code", ""))
                if "code" in each.attrib
                else {}
            ):
                codes.add((coding["system"], coding["code"]))
    return find_context_topics(texts, codes)


def name_stem(name: str) -> str:
    """Return a name in lower case, without its strength and details: "ibuprofen" for "Ibuprofen 400mg"."""
    found = _STEM.match(name[:200])
    return found[0].strip().casefold() if found else ""


@dataclass(eq=False)
class Passage:
    """A row, an item, a paragraph or a line. ``heading_topics`` are those of the captions and headings above it."""

    element: Element
    text: str
    headings: Sequence[str]
    heading_topics: frozenset[str]

    @cached_property
    def cells(self) -> list[str]:
        """The texts of a row's cells, or else the whole text."""
        return [*map(render_text, self.element)] if self.is_row else [self.text]

    @property
    def is_row(self) -> bool:
        """Whether it is a row of a table."""
        return self.element.tag == "tr"

    @property
    def is_heading(self) -> bool:
        """Whether it is a caption or a row of headings."""
        return self.element.tag == "caption" or _is_heading_row(self.element)

    @property
    def is_listed(self) -> bool:
        """Whether it is an item or a complete row. A paragraph or a joined cell may only comment on one."""
        is_whole = all(each.get("rowspan", "1") == each.get("colspan", "1") == "1" for each in self.element)
        return self.element.tag in ("tr", "item") and is_whole and not self.is_heading

    @property
    def name(self) -> str:
        """The cell that names its subject, or else the whole text."""
        return self.cell_under(_NAME_HEADING) or self.text

    def cell_under(self, wanted: re.Pattern[str]) -> str:
        """Return the text under a heading; empty if there is none."""
        for heading, text, cell in zip(self.headings, self.cells, self.element, strict=False):
            if text and wanted.fullmatch(heading):
                return preserve_sensitive_topics(text, cell)
        return ""

    @cached_property
    def topics(self) -> frozenset[str]:
        """Its sensitive topics."""
        return self.heading_topics | find_element_topics([self.element])


def split_narrative(values: CdaValueReader, element: Element, above: frozenset[str] = frozenset()) -> Iterator[Passage]:
    """Yield the passages of a narrative in their order."""
    headings = [*element.findall("caption"), *element.findall("thead"), *filter(_is_heading_row, element)]
    above |= find_element_topics(headings)
    for each in _split_blocks(element):
        if each.tag in _CONTAINERS or each.find(".//table") is not None:
            yield from split_narrative(values, each, above)
        elif render_text(each) and not (_is_heading_row(each) and values.names_columns(each)):
            yield Passage(each, values.render_passage(each), values.headings_of(each), above)


def _is_heading_row(element: Element) -> bool:
    return element.tag == "tr" and element.find("td") is None


def _split_blocks(element: Element) -> Iterator[Element]:
    """Yield the children, with each line of loose text and inline markup as a paragraph."""
    line = Element("paragraph")
    line.text = element.text
    for child in element:
        if child.tag in (*_LINES, *_CONTAINERS, "br") or child.find(".//table") is not None:
            yield from (line, child)
            line = Element("paragraph")
            line.text = child.tail
        else:
            line.append(child)
    yield line


def _links_of(statement: Element) -> list[str]:
    return [each.get("value", "").strip().removeprefix("#") for each in statement.iter("reference")]


def _first_word(names: Sequence[str]) -> list[str]:
    """Return the first word of a statement's name, if it has one."""
    return _WORD.findall(name_stem(names[0]))[:1] if names else []


class PassageMatching:
    """Matches the statements of one section with its passages: by link, or else by name or code."""

    def __init__(self, passages: Sequence[Passage], names: dict[Element, Sequence[str]]) -> None:
        """``names`` has each statement's name and code, as far as it has them."""
        self._passages = passages
        self._index = defaultdict[tuple[str, str], list[Passage]](list)
        for passage in passages:
            keys = {("id", each.get("ID", "")) for each in passage.element.iter()}
            keys |= {("name", each.casefold()) for each in passage.cells}
            keys |= {("stem", name_stem(each)) for each in passage.cells}
            keys |= {("code", code) for each in passage.cells for code in _CODE.findall(each)}
            for key in keys:
                self._index[key] += [passage] if key[1] else []
        self._matches = {statement: self._find(statement, its) for statement, its in names.items()}
        self._claims = Counter(passage for each in self._matches.values() for passage in each)
        self._unmatched = [statement for statement, found in self._matches.items() if not found]
        self._unclaimed = [each for each in passages if each.is_listed and each not in self._claims]
        self._unmatched_words = {word for each in self._unmatched for word in _first_word(names[each])}
        # A line that ends with a colon only introduces others.
        spare = sum(not (each in self._claims or each.is_heading or each.text.endswith(":")) for each in passages)
        self._lacks_passages = spare < len(self._unmatched)

    def _find(self, statement: Element, names: Sequence[str]) -> list[Passage]:
        links = _links_of(statement)
        # The surest way first. The first way that finds anything decides.
        ways = {"id": links, "name": [*map(str.casefold, names)], "stem": [*map(name_stem, names)], "code": [*names]}
        for way, keys in ways.items():
            candidates = (self._index.get((way, key), []) for key in keys)
            if found := [passage for each in candidates if len(each) <= _CANDIDATES_MAX for passage in each]:
                return [*dict.fromkeys([each for each in found if each.is_listed or way == "id"] or found)]
        return []

    def own_passage(self, statement: Element) -> Passage | None:
        """Return the one passage that is about a statement, and about no other."""
        found = self._matches[statement]
        if len(found) != 1 or self._claims[found[0]] != 1:
            return None
        (passage,) = found
        is_linked = any(passage in self._index.get(("id", each), ()) for each in _links_of(statement))
        return passage if is_linked or not self._may_describe_others(passage) else None

    def _may_describe_others(self, passage: Passage) -> bool:
        """Tell whether prose that begins with one statement's name may go on about those that have no passage."""
        if passage.is_row or not self._unmatched:
            return False
        if not self._unmatched_words.isdisjoint(_WORD.findall(passage.text.casefold())[1:]):
            return True
        # The text may call them by a brand or a synonym.
        has_room = len(self._claims) == 1 or bool(_NEXT_SENTENCE.search(passage.text))
        return self._lacks_passages and has_room and not passage.is_listed

    def named_passages(self, statement: Element, name: str) -> list[Passage]:
        """Return those of a statement's passages that have exactly its name. Several tables may list it."""
        return [each for each in self._matches[statement] if name in each.cells]

    def has_surplus(self, ignored: re.Pattern[str]) -> bool:
        """Tell whether tables have more rows than the statements can account for. Items may be details of one entry."""
        rows = (each for each in self._unclaimed if each.headings)
        return sum(not ignored.search(" ".join(each.cells)) for each in rows) > len(self._unmatched)

    def topics_of(self, statement: Element) -> frozenset[str]:
        """Return the topics of a statement's passages. One without any may be the subject of each unclaimed one."""
        found = self._matches[statement]
        return frozenset[str]().union(*(each.topics for each in found)) if found else self._unclaimed_topics

    @cached_property
    def _unclaimed_topics(self) -> frozenset[str]:
        unclaimed = (each for each in self._passages if each not in self._claims and not each.is_heading)
        return frozenset[str]().union(*(each.topics for each in unclaimed))
