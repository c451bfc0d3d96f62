"""Stores what a hospital has answered about its own forms, flags and codes (``ehr.questions``).

An answer is like an entry in ``config.toml``, which wins over it. Each release decision may need the answers, so they
are read once, and then kept in memory. If their row is damaged, whatever depends on an answer fails: a guess in its
place could open a chart.

Release 0.15.0 put each unnamed flag on the step ``protected``. The flags that it has *met* stay there until they are
answered. They are found among the stored flags, and written down before this release stores a flag itself. A flag
that only the other members bring back after a restore counts as met too, because its step is lost.
"""

from collections.abc import Callable, Iterable
from threading import RLock

from msgspec import Struct
from msgspec.structs import replace

from node.formats.analysis.sensitive_topics import find_sensitive_topics
from node.formats.fhir.consent_forms import Answers, CodeKind, ConsentForms, Question
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.table_rules import NO_NAMES, ONLY, SINGLE, Drop, With
from node.hospital.vault.tables import ValueFamily
from node.settings.config import EhrSettings


class StoredAnswer(Struct, frozen=True, kw_only=True):
    """The present answer about one code. The officers' log has the earlier ones."""

    kind: CodeKind
    code: str
    answer: str
    by: str
    time_ms: int

    @property
    def question(self) -> Question:
        """What it answers."""
        return Question(self.kind, self.code)


def forms_of(settings: EhrSettings, answers: Answers | None = None) -> ConsentForms:
    """Return what a hospital's forms and flags mean, by its settings and then by its answers."""
    return ConsentForms(settings.consent_forms, settings.consent_values, answers, _names_topic)


def _names_topic(title: str) -> bool:
    return bool(find_sensitive_topics(title, ()))


class CodeAnswerStore:
    """The answers of one hospital. The first use of each method blocks on the disk, and raises ``VaultError``."""

    _met_writes = 0
    """The replay of tombstones writes through an instance of its own, and the others must then read again."""

    def __init__(self, data_keys: DataKeyStore, find_stored_flags: Callable[[], Iterable[str]]) -> None:
        """``find_stored_flags`` returns the names of all flags that any patient has, or has had."""
        self._answer_row = _ANSWERS.open(data_keys)
        self._met_row = _MET_FLAGS.open(data_keys)
        self._find_stored_flags = find_stored_flags
        self._lock = RLock()
        self._answers: dict[Question, StoredAnswer] | None = None
        self._met = frozenset[str]()
        self._met_read_at = -1

    def all(self) -> dict[Question, StoredAnswer]:
        """Return the answers. Each new answer makes a new dictionary."""
        with self._lock:
            if self._answers is None:
                self._answers = {each.question: each for each in self._answer_row.get(ONLY) or ()}
            return self._answers

    def answer_to(self, question: Question) -> str:
        """Return an answer; empty if the question is open."""
        stored = self.all().get(question)
        return stored.answer if stored else ""

    def put(self, answer: StoredAnswer) -> None:
        """Store an answer in place of an earlier one. This blocks, and must not run in two threads at once."""
        answers = self.all() | {answer.question: answer}
        self._answer_row.put(ONLY, [*answers.values()])
        self._answers = answers

    def completing(self, settings: EhrSettings) -> EhrSettings:
        """Return some settings with the labels that the answers give to codes. Of two entries, the later one counts."""

        def labels(kind: CodeKind) -> dict[str, str]:
            return {each.code: each.answer for each in self.all().values() if each.kind == kind}

        return replace(
            settings,
            confidentiality_codes=labels("confidentiality") | settings.confidentiality_codes,
            sensitive_tests=labels("clinical") | settings.sensitive_tests,
        )

    def has_met(self, flag: str) -> bool:
        """Tell whether an unnamed flag stays on the step ``protected``."""
        return flag in self.met_flags()

    def met_flags(self) -> frozenset[str]:
        """Return the names of these flags."""
        with self._lock:
            if (writes := CodeAnswerStore._met_writes) != self._met_read_at:
                stored = self._met_row.get(ONLY)
                self._met = frozenset(self._find_stored_flags()) if stored is None else stored
                self._met_read_at = writes
            return self._met

    def keep_met_flags(self, further: Iterable[str] = ()) -> None:
        """Write them down, so that no later flag counts as one. This blocks."""
        met = self.met_flags().union(further)
        if self._met_row.get(ONLY) != met:
            self._met_row.put(ONLY, met)
            CodeAnswerStore._met_writes += 1


_ANSWERS = ValueFamily(
    "answers about codes",
    SINGLE,
    list[StoredAnswer],
    content="what the hospital has answered about its forms, flags and codes",
    on_damage="fail",
    at_merger=Drop("the same code may mean something else at the successor, which is asked itself"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
_MET_FLAGS = ValueFamily(
    "flags that protect until answered",
    SINGLE,
    frozenset[str],
    content="the unnamed flags that an earlier release or a predecessor has met",
    on_damage="rebuild",
    at_merger=With("protected"),
    at_forget=NO_NAMES,
    after_restore="backup",
)
