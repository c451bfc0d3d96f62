"""A medical record number (MRN), or another identifier of a patient. It is stored and sent as ``system|value``."""

import re
from typing import NamedTuple

DESK_SYSTEM = "urn:caretrace:patient-number"
"""The system of an MRN that somebody has typed, if the settings name none."""


class Mrn(NamedTuple):
    """An identifier and its assigning authority. The id of a Patient resource has no ``system``."""

    system: str
    value: str

    @classmethod
    def parse(cls, text: str) -> Mrn:
        """Read ``system|value``, or a bare value. A system has no bar, but a value may."""
        system, bar, value = text.partition("|")
        return cls(system, value) if bar else cls("", text)

    @classmethod
    def parse_at_last_bar(cls, text: str) -> Mrn:
        """Read an MRN as stored indexes and the seeds of unclaimed charts do. Their bytes must not change."""
        system, _, value = text.rpartition("|")
        return cls(system, value)

    @property
    def normalised(self) -> str:
        """The value without letter case, separators and leading zeros."""
        return re.sub(r"[\W_]", "", self.value.casefold()).lstrip("0")

    def in_system(self, system: str) -> str:
        """Write the same value with another system."""
        return f"{system}|{self.value}"

    def may_be(self, other: Mrn) -> bool:
        """Tell whether both differ only in their spelling, or in that one was typed without a system."""
        systems = {self.system, other.system}
        is_typed = DESK_SYSTEM in systems and "" not in systems
        return self.normalised == other.normalised and (len(systems) == 1 or is_typed)


def is_resource_id(identifier: str) -> bool:
    """Tell whether a stored identifier is only the id of a Patient resource, which two systems may both use."""
    return identifier.startswith("|")


def normalise_mrn(text: str) -> str:
    """Return the form under which an MRN is found in any system and spelling."""
    return Mrn.parse_at_last_bar(text).normalised
