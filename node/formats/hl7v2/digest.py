"""Recognises a message that was sent or saved again."""

from hashlib import blake2b

from node.formats.text_extraction import decode_stored

_IGNORED = ("PID", "FHS", "BHS", "BTS", "FTS")


def message_content_digest(message: bytes) -> str:
    """Hash what a message says. A resend may have another id and time, and a mended PID.

    It names stored and erased messages, so it must not change. That is why it hashes lines, and not segments,
    and decodes them without regard to MSH-18.
    """
    lines = filter(None, map(str.strip, decode_stored(message).splitlines()))
    first, *said = [each for each in lines if not each.startswith(_IGNORED)] or [""]
    header = first.split(first[3:4] or "|")
    # Without a time of its own, only the time of sending tells a second hold of an order from a resend of the first.
    has_time = any(each.startswith(("EVN", "OBR", "RXA")) for each in said)
    named = (*header[2:4], *header[8:9], *(() if has_time else header[6:7]), *said)
    return blake2b("\r".join(named).encode(errors="replace"), digest_size=16).hexdigest()


def message_name(message: bytes) -> str:
    """Return the name by which a resend finds a message's record."""
    return f"urn:caretrace:message:{message_content_digest(message)}"
