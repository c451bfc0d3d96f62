"""Extracts the text of HTML and of any XML, such as Word's, even if it is not well-formed."""

import html
from html.parser import HTMLParser
from typing import override

TAGS_MAX = 2_000_000
"""Beyond this count, markup is read as plain text: each tag then separates words."""

_INLINE = """a abbr b bdi big cite code em font i ins mark nobr s small span strike strong sub tt u wbr content linkhtml
    text:span text:a text:bookmark text:bookmark-start text:bookmark-end text:soft-page-break"""
INLINE_ELEMENTS = frozenset(_INLINE.split())
"""Elements of HTML, CDA and OpenDocument that may begin or end within a word, in lower case."""
# Word begins a new run wherever somebody has typed, so only these of its elements separate words.
_WORD_BREAKS = frozenset({"w:p", "w:br", "w:cr", "w:tab", "w:ptab", "w:tc", "w:tr", "w:nobreakhyphen", "w:instrtext"})


def extract_markup_text(markup: str) -> str:
    """Return the text as a reader sees it, followed by the tags and comments: attributes may hold words too."""
    return ";".join(_read(markup))


def extract_visible_text(markup: str) -> str:
    """Return only the text that a reader sees. Markup that cannot be parsed stays in it."""
    return _read(markup)[0]


def _read(markup: str) -> tuple[str, ...]:
    if "<" not in markup:
        return (markup,)
    if markup.count("<") > TAGS_MAX:
        return (_unescape(markup),)
    parser = _TextCollector()
    try:
        # ``close`` would take quadratic time for unclosed tags. What it would parse stays in ``rawdata``.
        parser.feed(markup)
    except AssertionError, ValueError:  # An unknown marked section, or a huge character reference.
        return (f"{''.join(parser.text)};{_unescape(markup)}",)
    return ("".join(parser.text) + _unescape(parser.rawdata), *map(_unescape, parser.asides))


def _unescape(text: str) -> str:
    try:
        return html.unescape(text)
    except ValueError:
        return text


class _TextCollector(HTMLParser):
    # In XML, a ``title`` or a ``textarea`` has elements too. HTML would take them for its text.
    CDATA_CONTENT_ELEMENTS = ("script", "style")  # type: ignore[misc]
    RCDATA_CONTENT_ELEMENTS = ()  # type: ignore[misc]

    def __init__(self) -> None:
        super().__init__()
        self.text: list[str] = []
        self.asides: dict[str, None] = {}

    @override
    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.handle_endtag(tag)
        # Converters from PDF place each line as a span.
        if any(name == "style" and ("display" in value or "position" in value) for name, value in attrs if value):
            self.text.append("\n")
        if tag not in ("span", "font") and not tag.startswith("w:"):  # These name fonts and styles.
            self.asides[self.get_starttag_text() or ""] = None

    @override
    def handle_endtag(self, tag: str) -> None:
        if tag in _WORD_BREAKS or not (tag in INLINE_ELEMENTS or tag.startswith("w:")):
            self.text.append("\n")

    @override
    def handle_data(self, data: str) -> None:
        self.text.append(data)

    @override
    def handle_comment(self, data: str) -> None:
        self.asides[data] = None

    @override
    def parse_html_declaration(self, i: int) -> int:
        if self.rawdata.startswith("<![", i):  # Word's <![endif]> ends the bullet of a list.
            self.text.append("\n")
        return super().parse_html_declaration(i)

    @override
    def handle_pi(self, data: str) -> None:
        self.asides[data] = None

    @override
    def unknown_decl(self, data: str) -> None:
        self.text.append(f"\n{data}\n")
