"""Relates medicines by their names. That is a guess, so it may only add a warning.

It never merges or hides a medicine. It also helps to word the remark of a row that is set aside already.
``node/web/pages/summary/medicines.js`` has the same patterns and rules. Change both:
``tests/node/formats/test_both_summaries.py`` compares the results.
"""

import re
from collections.abc import Iterable

from node.summary_definition import APPLICATION_SITES, PRODUCT_FAMILIES, SALTS

_RELEASE_TIME = re.compile(r"^\d+ hr ")
# The rest of a name, from a number after a blank, a bracket or a comma, or a digit after four letters. The last cuts
# "ramipril5mg", but not "b12".
_FROM_STRENGTH = re.compile(r"(\s\d|[\[(,]|(?<=[a-z]{4})\d).*", re.DOTALL)
_SALT = re.compile(rf"(?<=\S) ({'|'.join(SALTS)})$")
_WORD = re.compile(r"[^\W\d_]{4,}")


def substance_of(name: str) -> str:
    """Return what "propranolol hydrochloride 40 MG Oral Tablet" and "Propranolol" have in common, or nothing.

    A product of two substances is neither of them, eye drops are no tablets, and B12 is not B6.
    """
    name = name.lower()
    site = next((site for site, pattern in APPLICATION_SITES.items() if re.search(pattern, name)), "")
    parts = _RELEASE_TIME.sub("", name).split(" / ")
    substances = [_SALT.sub("", _FROM_STRENGTH.sub("", each).strip()) for each in parts]
    # Such as "propranolol@", or "dorzolamide+timolol@eye".
    return f"{'+'.join(sorted(substances))}@{site}" if substances[0] else ""


class MedicineNames:
    """The words in the names of a medicine, its codes and its ingredients."""

    def __init__(self, names: Iterable[str]) -> None:
        spelled = [_WORD.findall(each.lower()) for each in names]
        self.first_words = {words[0] for words in spelled if words} - {*PRODUCT_FAMILIES}
        self.words = {word for words in spelled for word in words}

    def may_concern(self, other: MedicineNames) -> bool:
        """Tell whether a stop of one may concern the other, as that of apixaban concerns "Eliquis (apixaban)"."""
        return bool(self.first_words & other.words or other.first_words & self.words)
