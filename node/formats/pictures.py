"""Tells a logo from a scan. A *scan* is a page that pictures cover, whatever text it has: a fax has its header.

Nobody can tell what a scan is about. A letter whose pictures are only logos is judged by its text.
"""

import re
from collections.abc import Iterable

COVERED_SHARE = 0.25
"""Half a page of a pasted report is above this share, and a letterhead with a footer is below it."""
A4_SQUARE_POINTS = 595 * 842

_EMU_PER_POINT = 12_700
_EXTENT = re.compile(rb'<wp:extent cx="([0-9]{1,12})" cy="([0-9]{1,12})"')
_DRAWING = b"<w:drawing"
# Pictures in Word's older markup, backgrounds and embedded files state no extent.
_UNMEASURED = re.compile(rb"<v:imagedata|<v:fill [^>]{0,500}r:id|<w:altChunk|<w:object")
_PAGE_BREAK = re.compile(rb'<w:lastRenderedPageBreak|<w:br w:type="page"')
_PICTURES = (b"\x89PNG", b"\xff\xd8\xff", b"GIF8", b"II*\0", b"MM\0*", b"\x01\0\0\0", b"\xd7\xcd\xc6\x9a")
"""How PNG, JPEG, GIF, TIFF, EMF and WMF begin."""


def covers_page(pictures_square_points: float, page_square_points: float = A4_SQUARE_POINTS) -> bool:
    """Tell whether the pictures of one page, together, make it a scan. A scanner may cut its picture into strips."""
    return pictures_square_points >= COVERED_SHARE * page_square_points


def is_picture(content: bytes) -> bool:
    """Tell whether a file has one of the formats in which Word keeps pictures."""
    return content.startswith(_PICTURES)


def has_only_logos(word_parts: Iterable[bytes]) -> bool:
    """Tell whether a Word document, by its XML parts, has text and draws pictures that cover no page."""
    parts = [*word_parts]
    if any(map(_UNMEASURED.search, parts)) or not any(b"</w:t>" in part for part in parts):
        return False
    pages = [page for part in parts for page in _PAGE_BREAK.split(part)]
    extents = [_EXTENT.findall(page) for page in pages]
    if not 0 < sum(map(len, extents)) == sum(page.count(_DRAWING) for page in pages):
        return False
    areas = (sum(int(width) * int(height) for width, height in page) for page in extents)
    return not any(covers_page(area / _EMU_PER_POINT**2) for area in areas)
