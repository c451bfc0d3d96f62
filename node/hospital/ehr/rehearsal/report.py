"""The result of a rehearsal. It has no patient's data."""

from typing import Literal

from msgspec import Struct

Topic = Literal["sender", "encoding", "form", "flag", "code", "gap"]
NOT_SHOWN = "(not shown)"
"""Stands for a text that may be a patient's data."""
TO_COMPLETE = "?"
"""Stands for the value of a setting. The node refuses it, so nobody can paste it unread."""


class Finding(Struct, kw_only=True):
    """How often something has come with a ``value``, for how many patients, and what the node would do."""

    topic: Topic
    name: str
    value: str
    effect: str
    count: int
    patients: int


class OpenSetting(Struct, kw_only=True):
    """An entry that a ``table`` in ``[source]`` lacks. ``keys`` has a name, and for a form's value that value too."""

    table: str
    keys: tuple[str, ...]
    hint: str = ""


class UnreadFiles(Struct, kw_only=True):
    """How often something could not be read, and the number of the first such file in the order of their names."""

    why: str
    count: int
    first_file: int


class RehearsalReport(Struct, kw_only=True):
    """What the node would do with some files.

    Attributes:
        unusable: how many of the messages it would park or refuse.
        steps: how many patients would be on each step of the scale of doubt at the end.
        questions: about how many forms, flags and confidentiality codes the privacy officer would be asked.
        tasks: how many refusals the desk would have to read for single patients.
    """

    files: int
    messages: int
    resources: int
    unusable: int
    steps: dict[str, int]
    questions: int
    tasks: int
    findings: list[Finding]
    unread: list[UnreadFiles]
    settings: list[OpenSetting]
