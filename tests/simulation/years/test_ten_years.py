"""Ten years of a network: after each event, all patients read all their records, and nobody reads what they may not.

Real: complete nodes with all their tasks, PBFT, the rules of versions 0 to 3 and the votes between them, homes and key
files, vaults, backups, restoration and adoption. Each record is fetched through the reader's hospital, decrypted and
compared.

Not real: the wires, which do check node keys, and time, which skips the months between two events. There is no HTTP and
no command line: the test signs the calls, and calls what the commands call. All nodes run today's program;
tests/compatibility has the older ones. The seed fixes the story, but keys and nonces are random.
"""

import pytest
from msgspec.structs import replace

from node.ledger.contracts import access_decisions
from node.ledger.contracts.entries import latest_successor_or_self
from node.runtime import adoptions
from tests.simulation.whole.replay_whole import first_cause
from tests.simulation.years.decade import Decade, live

pytestmark = [pytest.mark.simulation, pytest.mark.long]


@pytest.mark.seeds(2)
def test_after_ten_years_every_patient_reads_every_record_and_nobody_new_reads_any(seed: int) -> None:
    seen = live(seed)

    assert (seen["upgrade"], seen["merge"]) == (3, 2)
    assert min(seen["reads"], seen["refusals"]) > 300
    assert seen["records erased after a backup"] > 0


def forget_data_keys(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(adoptions._Adoption, "_take_record", lambda *_: None)


def let_old_staff_count_as_the_successors(patch: pytest.MonkeyPatch) -> None:
    real = access_decisions.build_practitioner_request

    def request_by(state, *more, **named):
        asked = real(state, *more, **named)
        return replace(asked, member=latest_successor_or_self(asked.member, state), successors=())

    patch.setattr(access_decisions, "build_practitioner_request", request_by)


@pytest.mark.parametrize(
    ("plant", "words"),
    [(forget_data_keys, "record.not_held"), (let_old_staff_count_as_the_successors, "wrongly reads")],
)
def test_a_planted_fault_is_found(monkeypatch: pytest.MonkeyPatch, plant, words: str) -> None:
    plant(monkeypatch)

    with pytest.raises(ExceptionGroup) as failed:
        live(0, [[Decade.merge]], version=3)

    assert words in first_cause(failed.value)
