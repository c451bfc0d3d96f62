"""Keeps each patient's last form of each source whose meaning is a question, or an answer (``ehr.questions``).

The EHR sends a form once. A later answer, or a changed one, must still reach all who have signed or refused it.
"""

from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from node.formats.fhir.consent_forms import Asked, ConsentForms, Question
from node.formats.fhir.privacy_choices import ChoiceOriginal, PrivacyChoice
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import BY_MRN, Erase, Import, Merger
from node.hospital.vault.tables import Table

KEPT_MAX = 64
"""Under one MRN. The oldest go first, but a refusal that limits sharing is also a task or an opt-out."""


class KeptForm(Struct, frozen=True, kw_only=True):
    """A choice as it came. ``asked`` has the answers with which it was last applied."""

    mrn: str
    source: str
    original: ChoiceOriginal
    form: tuple[str, ...]
    value: str
    asked: tuple[Asked, ...]

    def is_outdated(self, forms: ConsentForms) -> bool:
        """Tell whether an answer or a setting has come since."""
        is_named = forms.is_named(self.form) and self.asked[0].question.kind == "form"
        return is_named or bool(forms.meaning_of_value(self.form, self.value)) or not forms.still_says(self.asked)


class KeptFormStore:
    """These forms at one hospital. All methods block on the disk.

    Attributes:
        raised: the questions that forms have raised since the start.
    """

    def __init__(self, data_keys: DataKeyStore) -> None:
        self._rows = _KEPT_FORMS.open(data_keys)
        self.raised = set[Question]()

    def record(self, mrns: Sequence[str], choices: Sequence[PrivacyChoice]) -> None:
        """Replace what some sources have said before. A patient's forms go under her first MRN."""
        sources = {choice.source for choice in choices}
        new = [
            KeptForm(mrn=mrn, source=e.source, original=e.original, form=e.form, value=e.value, asked=e.asked)
            for mrn in mrns[:1]
            for e in choices
            if e.asked and e.original
        ]
        self.raised.update(each.question for form in new for each in form.asked if each.is_raised)
        for mrn in mrns if sources else ():
            before = self._rows.get(mrn) or []
            after = [old for old in before if old.source not in sources] + [each for each in new if each.mrn == mrn]
            if {*after} != {*before}:
                self._rows.put(mrn, after[-KEPT_MAX:])

    def of(self, mrn: str) -> list[KeptForm]:
        """Return those under one MRN."""
        return self._rows.get(mrn) or []

    def all(self) -> Iterator[KeptForm]:
        """Yield those of all patients."""
        return (form for row in self._rows.values() for form in row)


def _adopt_forms(merger: Merger) -> None:
    own = _KEPT_FORMS.open(merger.own)
    for row in filter(None, _KEPT_FORMS.open(merger.old).values()):
        mrn = merger.renamed(row[0].mrn)
        own.put(mrn, [*dict.fromkeys((*(own.get(mrn) or ()), *(replace(form, mrn=mrn) for form in row)))])


_KEPT_FORMS = Table(
    "forms",
    BY_MRN,
    list[KeptForm],
    content="a patient's consent forms whose meaning the hospital is asked for, or has answered",
    on_damage="fail",
    at_merger=Import(_adopt_forms),
    at_forget=Erase(),
    after_restore="backup",
)
