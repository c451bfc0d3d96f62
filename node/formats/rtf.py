"""Extracts all text of an RTF document, including headers, footnotes, comments and text boxes.

Converters for display leave those parts out. Labelling needs them, because a reader of the file sees them.
"""

import codecs
import re
from contextlib import suppress
from math import inf
from typing import NamedTuple

from node.formats.pictures import covers_page

DEPTH_MAX = 1000

_TOKEN = re.compile(
    rb"\\(?P<word>[a-zA-Z]{1,32})(?P<argument>-?[0-9]{1,10})? ?"
    rb"|(?P<hex>(?:\\'[0-9a-fA-F]{2})++)"
    rb"|\\(?P<symbol>.)"
    rb"|(?P<brace>[{}])"
    rb"|(?P<text>[^\\{}\r\n]+)",
    re.DOTALL,
)
# Control words that separate the words of the text.
_BREAKS = b"""par pard line tab cell nestcell row nestrow sect page column emspace enspace qmspace emdash endash bullet
    lquote rquote ldblquote rdblquote chftn pmartabql pmartabqc pmartabqr"""
# These begin a group whose text is outside the body's flow. It is collected separately.
_ASIDES = b"""header headerl headerr headerf footer footerl footerr footerf footnote annotation shptxt listtext pntext
    title subject author operator keywords doccomm xe tc deleted"""
# These begin a group without text for readers. It is dropped.
_FORMATTING = b"fonttbl colortbl stylesheet listtable themedata colorschememapping latentstyles datastore"
_BREAK_WORDS, _ASIDE_WORDS, _FORMATTING_WORDS = (frozenset(each.split()) for each in (_BREAKS, _ASIDES, _FORMATTING))
_TWIPS_PER_POINT = 20
_TWIPS_PER_PIXEL = 15
_LOGO_BYTES_MAX = 2048
"""A picture that states no size is a logo only if it is too short to hold a page."""
_SYMBOLS = {b"-": "", b"_": "-", b"~": " "}


class _Group(NamedTuple):
    """The state within a pair of braces.

    Attributes:
        output: where its text goes.
        fallback_length: how many characters repeat a Unicode character.
        is_substitute: its picture repeats the one before, for older programs.
    """

    output: list[str] | None
    fallback_length: int = 1
    is_substitute: bool = False


class _Picture(NamedTuple):
    """A picture that has begun: its place in the file, the depth of its group, and its control words so far."""

    start: int
    depth: int
    arguments: dict[bytes, int]

    def square_points(self, end: int) -> float:
        """Return the area that it takes on its page."""
        width, height = (self._twips(*words) for words in ((b"picw", b"picscalex"), (b"pich", b"picscaley")))
        if width > 0 and height > 0:
            return width * height / _TWIPS_PER_POINT**2
        return inf if end - self.start > _LOGO_BYTES_MAX else 0

    def _twips(self, side: bytes, scale: bytes) -> float:
        twips = self.arguments.get(side + b"goal") or self.arguments.get(side, 0) * _TWIPS_PER_PIXEL
        return twips * self.arguments.get(scale, 100) / 100


def extract_rtf_text(content: bytes) -> tuple[str, bool]:
    """Return a document's text, and whether that is all: scans and embedded objects are not read."""
    return _RtfParser(content).parse()


class _RtfParser:
    def __init__(self, content: bytes) -> None:
        self._content = content
        self._position = 0
        # The body, and each part outside its flow. So a bookmark within a word does not split the word.
        self._outputs: list[list[str]] = [[]]
        self._groups = [_Group(self._outputs[0])]
        self._encoding = "cp1252"
        self._to_skip = 0
        self._is_complete = True
        self._has_pictures = False
        self._picture: _Picture | None = None
        self._covered_square_points = 0.0

    def parse(self) -> tuple[str, bool]:
        while len(self._groups) <= DEPTH_MAX and (token := _TOKEN.search(self._content, self._position)):
            self._position = token.end()
            if token["word"]:
                self._apply_control_word(token["word"], int(token["argument"] or 0))
            elif token["brace"]:
                self._apply_brace(token["brace"])
            elif token["symbol"] == b"*":
                self._begin_aside()
            elif token["symbol"]:
                self._write(_SYMBOLS.get(token["symbol"], token["symbol"].decode("latin-1")))
            else:
                data = token["text"] or bytes.fromhex(token["hex"].replace(b"\\'", b"").decode())
                self._write(data[self._to_skip :].decode(self._encoding, "replace"))
                self._to_skip = max(0, self._to_skip - len(data))
        is_cut = self._picture is not None or len(self._groups) > DEPTH_MAX
        is_only_pictures = self._has_pictures and not "".join(self._outputs[0]).strip()
        return "\n".join(map("".join, self._outputs)), self._is_complete and not (is_cut or is_only_pictures)

    def _apply_brace(self, brace: bytes) -> None:
        self._to_skip = 0
        if brace == b"{":
            self._groups.append(self._groups[-1])
        elif len(self._groups) > 1:
            self._groups.pop()
            if self._picture and len(self._groups) < self._picture.depth:
                self._covered_square_points += self._picture.square_points(self._position)
                self._is_complete &= not covers_page(self._covered_square_points)
                self._picture = None

    def _apply_control_word(self, word: bytes, argument: int) -> None:
        self._to_skip = 0
        group = self._groups[-1]
        if word.startswith(b"pic"):
            self._apply_picture_word(word, argument)
        elif word in _BREAK_WORDS:
            self._write("\n")
            if word == b"page":
                self._covered_square_points = 0
        elif word == b"nonshppict":
            self._groups[-1] = group._replace(is_substitute=True)
        elif word in _ASIDE_WORDS:
            self._begin_aside()
        elif word in _FORMATTING_WORDS or word == b"objdata":
            self._groups[-1] = group._replace(output=None)
            self._is_complete &= word != b"objdata"
        elif word == b"u":
            self._write(chr(argument % 0x10000))
            self._to_skip = group.fallback_length
        elif word == b"uc":
            self._groups[-1] = group._replace(fallback_length=max(0, argument))
        elif word == b"bin":
            self._position += max(0, argument)
        elif word == b"ansicpg":
            with suppress(LookupError):  # Unknown code pages still have ASCII.
                self._encoding = codecs.lookup(f"cp{argument}").name

    def _apply_picture_word(self, word: bytes, argument: int) -> None:
        if word == b"pict":
            self._groups[-1] = self._groups[-1]._replace(output=None)
            if not (self._picture or (self._has_pictures and self._groups[-1].is_substitute)):
                self._picture = _Picture(self._position, len(self._groups), {})
            self._has_pictures = True
        elif self._picture:
            self._picture.arguments[word] = argument

    def _begin_aside(self) -> None:
        if self._groups[-1].output is not None:
            self._outputs.append([])
            self._groups[-1] = self._groups[-1]._replace(output=self._outputs[-1])

    def _write(self, text: str) -> None:
        if (output := self._groups[-1].output) is not None:
            output.append(text)
