"""Applies ``--encoding`` to a clinical file, so that the stored content shows its encoding to every later reader."""

import re
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from caretrace.client.errors import usage_error
from caretrace.paths import is_file
from caretrace.text import EncodingError, decode_text, encoding_of
from cli.command import read_file_bounded
from cli.options import ENCODING_HINT
from node.formats.analysis.contents import starts_like_hl7v2
from node.formats.fhir.file_formats import RESOURCE_BYTES_MAX
from node.formats.hl7v2.charsets import with_encoding
from node.formats.text_extraction import is_plain_text
from node.formats.xml_tree import declared_encoding

_DECLARED = re.compile(r"""\A(\s*<\?xml\s[^>]{0,100}?encoding\s*=\s*["'])[\w.-]+""")


def in_stated_encoding(content: bytes, encoding: str) -> bytes:
    """Return text in UTF-8, or HL7 v2 messages with the encoding in MSH-18. Files with a byte order mark stay.

    Raises:
        EncodingError: it is not in that encoding.
    """
    if not encoding or not is_plain_text(content) or encoding_of(content) != "utf-8":
        return content
    if starts_like_hl7v2(content):
        if (messages := with_encoding(content, encoding)).fault:
            raise EncodingError(messages.fault)
        return messages
    text = decode_text(content, encoding)
    return content if text.isascii() else _DECLARED.sub(r"\1UTF-8", text).encode()


def file_to_store(path: Path, encoding: str, name: str) -> Path:
    """Return a file, or a copy in its stated encoding that lasts as long as the command.

    The node refuses FHIR, CDA and HL7 v2 in an unknown encoding. It cannot tell a letter from any other bytes, but the
    ``name`` can.

    Raises:
        CareTraceError: it is a text whose encoding is not known.
    """
    if not is_file(path) or not (encoding or name.lower().endswith(".txt")):
        return path
    content = read_file_bounded(path, RESOURCE_BYTES_MAX)
    if not is_plain_text(content) or (len(content) > RESOURCE_BYTES_MAX and not encoding):
        return path
    if len(content) > RESOURCE_BYTES_MAX:
        raise usage_error(f"--encoding is for texts of up to {RESOURCE_BYTES_MAX >> 20} MiB", "save it as UTF-8")
    try:
        stated = in_stated_encoding(content, encoding)
        if not encoding and not starts_like_hl7v2(content):
            decode_text(content, declared_encoding(content))
    except EncodingError as error:
        raise usage_error(f"{name}: {error}", ENCODING_HINT) from None
    if stated == content:
        return path
    copy = Path(click.get_current_context().with_resource(TemporaryDirectory())) / path.name
    copy.write_bytes(stated)
    return copy
