"""``python -m node.formats.pdf_text``: reads a PDF from its input and writes its text, with limited memory."""

import logging
import resource
import sys
from collections.abc import Iterator
from contextlib import suppress
from io import BytesIO
from typing import Any

from pypdf import PageObject, PdfReader
from pypdf.generic import ContentStream

from node.formats.pictures import covers_page

MEMORY_BYTES_MAX = 1 << 30

# The operators that stroke or fill a path, or paint a shading (ISO 32000-1, tables 60 and 77).
_PAINTING = frozenset(b"S s f F f* B B* b b* sh".split())
_FILLING_WITH_PATTERN = b"scn"


def main() -> None:
    """Write the text of each page as soon as it is read. Fail if a page says more than that, or files are embedded."""
    # A hardened service may not set limits. Then those of pypdf remain, on what it unpacks.
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # A crash must not write the file to a disk.
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    logging.disable()
    document = PdfReader(BytesIO(sys.stdin.buffer.read()))
    is_whole = True
    for page in document.pages:
        text = page.extract_text()
        sys.stdout.buffer.write(text.encode(errors="replace") + b"\n")
        sys.stdout.buffer.flush()
        is_whole = is_whole and _is_told_by(text, page)
    sys.exit(0 if is_whole and not document.attachments else 1)


def _is_told_by(text: str, page: PageObject) -> bool:
    """A page without text must be blank: curves may be an ECG, or the outlines of letters."""
    marks = [*_marks_of(page.get_contents(), page.get("/Resources"), 1)]
    if not text.strip():
        return not marks and not page.get("/Annots")
    return not covers_page(sum(marks), abs(page.cropbox.width * page.cropbox.height))


def _marks_of(content: ContentStream | None, resources: Any, scale: float) -> Iterator[float]:
    """Yield the area of each picture, and 0 for any other mark. ``scale`` is the area of the unit square.

    A form that draws itself ends in a ``RecursionError``, so its file counts as a scan.
    """
    saved = list[float]()
    for operands, operator in content.operations if content is not None else ():
        if operator == b"q":
            saved.append(scale)
        elif operator == b"Q" and saved:
            scale = saved.pop()
        elif operator == b"cm":
            scale *= _scale_of(operands)
        elif operator == b"INLINE IMAGE":
            yield scale
        elif operator == b"Do":
            yield from _marks_of_object(resources["/XObject"][operands[0]], resources, scale)
        elif operator == _FILLING_WITH_PATTERN and isinstance(operands[-1], str):
            # Some programs place a picture as the tile of a pattern. Its matrix starts from the page.
            if "/Resources" in (pattern := resources["/Pattern"][operands[-1]]):
                yield from _marks_of_object(pattern, resources, 1)
        elif operator in _PAINTING or (operator in (b"Tj", b"TJ", b"'", b'"') and _shows_glyphs(operands[-1])):
            yield 0


def _marks_of_object(drawn: Any, outer_resources: Any, scale: float) -> Iterator[float]:
    if drawn.get("/Subtype") == "/Image":
        yield scale
    else:
        scale *= _scale_of(drawn["/Matrix"]) if "/Matrix" in drawn else 1
        yield from _marks_of(ContentStream(drawn, None), drawn.get("/Resources", outer_resources), scale)


def _scale_of(matrix: list[Any]) -> float:
    a, b, c, d = map(float, matrix[:4])
    return abs(a * d - b * c)


def _shows_glyphs(shown: Any) -> bool:
    """A font may have no table that turns its glyphs into text."""
    strings = shown if isinstance(shown, list) else [shown]
    return any(each.strip() for each in strings if isinstance(each, str | bytes))


if __name__ == "__main__":
    main()
