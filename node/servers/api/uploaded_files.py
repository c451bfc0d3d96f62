"""Reads the name and media type of an uploaded file. They come in headers, because URLs may be logged."""

from contextlib import suppress
from dataclasses import replace
from email.message import Message
from email.utils import collapse_rfc2231_value

from starlette.datastructures import Headers

from caretrace.client.media_types import media_type_of_name
from caretrace.keys.file_names import FileName
from node.formats.analysis.file_names import guess_from_file_name
from node.hospital.records.ingest.planner import with_labels
from node.hospital.records.ingest.uploads import RecordMetadata
from node.servers.api.responses import OCTETS, ProblemError
from node.servers.api.routes import FORM

_SAYS_NOTHING = ("", OCTETS, FORM.media_type)
"""curl sends the last one by default."""


def with_file_name(about: RecordMetadata, headers: Headers) -> tuple[RecordMetadata, tuple[str, ...]]:
    """Add a request's file name to its metadata, with the labels that it suggests. Also return these guesses as text.

    Raises:
        ProblemError: the name is malformed.
    """
    name = _stated_name(headers.get("content-disposition", ""))
    file = FileName.cleaned(name, headers.get("content-type", ""))
    if file.media_type in _SAYS_NOTHING:
        file = file._replace(media_type=media_type_of_name(name))
    guesses = guess_from_file_name(file.name, {*about.categories, *about.sensitivities, *about.not_about})
    named = replace(with_labels(about, guesses), guessed=(*about.guessed, *guesses), file_name=file)
    return named, tuple(guesses.values())


def _stated_name(disposition: str) -> str:
    """Read ``Content-Disposition`` (RFC 6266), in which ``filename*`` wins over ``filename``."""
    if not disposition:
        return ""
    # Headers are Latin-1, but curl sends what was typed.
    with suppress(UnicodeDecodeError):
        disposition = disposition.encode("latin-1").decode()
    message = Message()
    message["content-disposition"] = disposition
    try:
        # The parser puts the encoded form last.
        return collapse_rfc2231_value(dict(message.get_params([], "content-disposition")).get("filename", ""))
    except TypeError, ValueError:
        hint = 'Content-Disposition: attachment; filename="scan.pdf"'
        raise ProblemError(400, "request.invalid", "the file name is malformed", hint=hint) from None
