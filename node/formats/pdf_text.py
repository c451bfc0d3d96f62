"""``python -m node.formats.pdf_text``: reads a PDF from its input and writes its text, with limited memory."""

import logging
import resource
import sys
from contextlib import suppress
from io import BytesIO

from pypdf import PdfReader

MEMORY_BYTES_MAX = 1 << 30


def main() -> None:
    """Write the text of each page as soon as it is read. Fail if a page has no text, or files are embedded."""
    # A hardened service may not set limits. Then those of pypdf remain, on what it unpacks.
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # A crash must not write the file to a disk.
        resource.setrlimit(resource.RLIMIT_AS, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
    logging.disable()
    document = PdfReader(BytesIO(sys.stdin.buffer.read()))
    is_whole = True
    for page in document.pages:
        text = page.extract_text()
        is_whole &= bool(text.strip())
        sys.stdout.buffer.write(text.encode(errors="replace") + b"\n")
        sys.stdout.buffer.flush()
    sys.exit(0 if is_whole and not document.attachments else 1)


if __name__ == "__main__":
    main()
