"""Guesses sensitive topics from the name of a file, as from a line of its text."""

import re
from collections.abc import Collection

from node.formats.analysis.classification import find_context_topics

_BETWEEN_WORDS = re.compile(r"[.\d]+|(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
"""People write names without spaces: HIVResult2026.pdf."""


def guess_from_file_name(name: str, known: Collection[str]) -> dict[str, str]:
    """Return the labels, and ``genetics``, that a name adds to the ``known`` ones. Each comes with a message."""
    topics = find_context_topics([name, _BETWEEN_WORDS.sub(" ", name)]).difference(known)
    return {topic: f"the file's name suggests {topic}, so it is filed as such" for topic in sorted(topics)}
