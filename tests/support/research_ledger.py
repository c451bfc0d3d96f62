"""Research on a small ledger: a researcher of south, an ethics board of east, and patients of north with rules."""

from pathlib import Path
from typing import Any

from caretrace.protocol.access import ServeAccess
from caretrace.protocol.block import Outcome
from caretrace.protocol.genesis import Parameters
from caretrace.protocol.members import Appoint
from caretrace.protocol.people import RegisterPatient
from caretrace.protocol.study import (
    ApproveStudy,
    EnrolPortion,
    PullCohort,
    RegisterStudy,
    RequestForStudy,
    ResearchRule,
    SetResearchRule,
    StopStudy,
    StudyTerms,
    WithdrawFromStudy,
)
from caretrace.protocol.transaction import derived_id
from caretrace.protocol.versions import RELEASED
from node.ledger.contracts.entries import STUDIES, StudyEntry
from node.ledger.contracts.study import ENROLLING
from tests.support.governance_ledger import Council
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S

GRU = "DUO:0000042"
HMB = "DUO:0000006"
DS = "DUO:0000007"
NRES = "DUO:0000004"
NPU = "DUO:0000045"
NCU = "DUO:0000046"
NPUNCU = "DUO:0000018"
IRB = "DUO:0000021"
DIABETES = "MONDO:0005148"
ASTHMA = "MONDO:0004979"
PROTOCOL = b"p" * 32


def rule(permission: str = GRU, **other: Any) -> ResearchRule:
    """What a patient permits: research of all kinds, unless ``other`` says more."""
    fields: dict[str, Any] = dict.fromkeys(
        ("diseases", "modifiers", "categories", "members", "researchers", "studies"), ()
    )
    return ResearchRule(permission=permission, **(fields | {"until_s": None} | other))


class Cohorts(Council):
    """A council whose members have appointed an ethics board, and a researcher who may state studies."""

    def __init__(
        self, parameters: Parameters | None = None, path: Path | None = None, *, version: int = RELEASED
    ) -> None:
        super().__init__(parameters or Parameters(study_count_min=1), path, version=version)
        self.ren = Actor("ren")
        self.board = Actor("board")
        self.enrol(self.ren, role="researcher")
        self.enrol(self.board, "east", role="ethics-board")
        self.decide(Appoint("east", self.board.key, "ethics"), "north", "south", "west")

    def patients(self, count: int) -> list[Actor]:
        """Register patients of north, all in one block."""
        people = [Actor(f"patient {number}") for number in range(count)]
        north = service("north")
        self.order(
            *(
                self.sign("identity.register_patient", RegisterPatient(each.sealing_key), [each, north])
                for each in people
            )
        )
        return people

    def terms(self, **other: Any) -> StudyTerms:
        """Biomedical research on laboratory results, for a month."""
        fields: dict[str, Any] = {
            "permission": HMB,
            "diseases": (),
            "modifiers": (),
            "categories": ("laboratory",),
            "start_s": self.time_s,
            "end_s": self.time_s + 30 * DAY_S,
            "protocol": PROTOCOL,
        }
        return StudyTerms(**(fields | other))

    def state_study(self, study: bytes | None = None, signer: Actor | None = None, **terms: Any) -> Outcome:
        arguments = RegisterStudy(study, self.terms(**terms))
        return self.do("study.register", arguments, [signer or self.ren], "south")

    def registered(self, **terms: Any) -> bytes:
        outcome = self.state_study(**terms)
        assert outcome.code == "ok", outcome
        return derived_id(outcome.id)

    def approve(
        self,
        study: bytes,
        version: int = 1,
        signer: Actor | None = None,
        payer: str = "east",
        protocol: bytes = PROTOCOL,
    ) -> Outcome:
        return self.do("study.approve", ApproveStudy(study, version, protocol), [signer or self.board], payer)

    def approved(self, **terms: Any) -> bytes:
        """State and approve a study, and carry its enrolment out."""
        study = self.registered(**terms)
        assert self.approve(study).code == "ok"
        self.enrol_all()
        return study

    def portion(self, study: bytes, page: int, member: str = "west") -> Outcome:
        return self.do("study.enrol", EnrolPortion(study, page), [service(member)], member)

    def enrol_all(self) -> list[Outcome]:
        done = []
        while work := ENROLLING.get(self.ledger.state).work:
            done.append(self.portion(work[0].study, work[0].page))
        return done

    def set_rule(self, stated: ResearchRule | None, patient: Actor | None = None) -> Outcome:
        return self.do("consent.set_research_rule", SetResearchRule(stated), [patient or self.pia])

    def withdraw(self, study: bytes, patient: Actor | None = None) -> Outcome:
        return self.do("study.withdraw", WithdrawFromStudy(study), [patient or self.pia])

    def stop(self, study: bytes, signer: Actor | None = None, payer: str = "east") -> Outcome:
        return self.do("study.stop", StopStudy(study), [signer or self.board], payer)

    def pull(self, study: bytes, page: int = 0, signer: Actor | None = None) -> Outcome:
        return self.do("study.pull", PullCohort(study, page), [signer or self.ren], "south")

    def cohort(self, study: bytes) -> tuple[bytes, ...]:
        """Whom the researcher is given by the first page of a pull."""
        outcome = self.pull(study)
        return outcome.events[0].patients if outcome.code == "ok" else ()

    def read_for(self, study: bytes, record: bytes | None = None, signer: Actor | None = None) -> Outcome:
        arguments = RequestForStudy(record or self.record, study)
        return self.do("access.request_for_study", arguments, [signer or self.ren], "south")

    def serve_read(self, outcome: Outcome) -> str:
        return self.do("access.served", ServeAccess(derived_id(outcome.id)), [service("north")]).code

    def study(self, study: bytes) -> StudyEntry:
        entry = STUDIES.get(self.ledger.state, study)
        assert entry is not None
        return entry
