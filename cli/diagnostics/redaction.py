"""Reduces a message to the words that stand in CareTrace's own source code.

No pattern recognises every name or MRN. So nothing is copied from a message: it only selects one of the program's
texts, and each value that was put into that text becomes an ellipsis. Only messages about the network, which
knows no patients, keep their figures and the members' names.
"""

import ast
import re
from collections.abc import Collection, Iterator
from functools import cache
from pathlib import Path

from caretrace.paths import rglob

HIDDEN = "…"
_PACKAGES = ("caretrace", "cli", "consensus", "node", "storage")
_CLINICAL = ("node/formats/", "caretrace/protocol/codes.py")
"""Their texts include the names of diagnoses, medicines and sensitive topics."""
_OF_NETWORK = (
    "consensus/",
    "node/ledger/network/",
    "node/ledger/replication/",
    "node/proxy.py",
    "node/runtime/conditions.py",
    "node/runtime/readiness.py",
)
_WORD = re.compile(r"[^\s,;:()]+")
_FIGURE = re.compile(r"[0-9]{1,9}(\.[0-9]{1,3})?")
_PLACEHOLDER = re.compile(r"%[0-9.]*[sdrgf]|\{\w*\}")
_WORDS_MIN = 2
_SINGLE_WORDS = ("", "connected", "ready", "stopping")
_DEPTH_MAX = 4

Template = tuple[str, ...]
"""The fixed pieces of a text. A value stands between each two."""


@cache
def list_source_files() -> dict[str, Path]:
    """Return the installed modules by their paths, such as ``node/settings/config.py``."""
    root = Path(__file__).parents[2]
    return {str(file.relative_to(root)): file for package in _PACKAGES for file in rglob(root / package, "*.py")}


def redact(message: str, depth: int = _DEPTH_MAX) -> str:
    """Return the program's longest text that fits a message. Its values are redacted too: they may be messages."""
    if depth and " " in message:
        for longest, pieces in _load_templates():
            if longest in message and (values := _match(pieces, message)) is not None:
                rest = (redact(value, depth - 1) + piece for value, piece in zip(values, pieces[1:], strict=True))
                return pieces[0] + "".join(rest)
    return message if message in _SINGLE_WORDS else HIDDEN


def redact_network_message(message: str, members: Collection[str]) -> str:
    """Keep the members' names, figures, and the words of the network's own texts. Addresses and ids go."""

    def redact_word(found: re.Match[str]) -> str:
        word = found[0]
        return word if word in members or word in _load_network_words() or _FIGURE.fullmatch(word) else HIDDEN

    return _WORD.sub(redact_word, message)


@cache
def _load_network_words() -> set[str]:
    files = (file for name, file in list_source_files().items() if name.startswith(_OF_NETWORK))
    texts = (text for file in files for text in _find_texts(ast.parse(file.read_bytes())))
    return {word for text in texts for word in _WORD.findall(text)}


def _match(pieces: Template, message: str) -> list[str] | None:
    """Return the values between the pieces; None if the message has another form."""
    if len(pieces) == 1:
        return [] if message == pieces[0] else None
    rest = message.removeprefix(pieces[0])
    if not (message.startswith(pieces[0]) and rest.endswith(pieces[-1])):
        return None
    rest = rest.removesuffix(pieces[-1])
    values = []
    for piece in pieces[1:-1]:
        start = rest.find(piece)
        if start < 0:
            return None
        values.append(rest[:start])
        rest = rest[start + len(piece) :]
    return [*values, rest]


@cache
def _load_templates() -> list[tuple[str, Template]]:
    """Return all texts, the longest first, each after its longest piece."""
    files = (file for name, file in list_source_files().items() if not name.startswith(_CLINICAL))
    texts = {text for file in files for text in _find_texts(ast.parse(file.read_bytes()))}
    templates = (tuple(_PLACEHOLDER.split(text)) for text in sorted(texts))
    sentences = [each for each in templates if len(re.findall("[a-z]{2,}", " ".join(each))) >= _WORDS_MIN]
    sentences.sort(key=lambda each: -sum(map(len, each)))
    return [(max(each, key=len), each) for each in sentences]


def _find_texts(module: ast.Module) -> Iterator[str]:
    for node in ast.walk(module):
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(each.value) if isinstance(each, ast.Constant) else "{}" for each in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and " " in node.value:
            yield node.value
