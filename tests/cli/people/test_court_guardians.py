"""A court appoints a guardian for a patient who cannot sign, and two hospitals attest it."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.operated_nodes import Operated


@pytest.fixture
def court(shared: Operated) -> Iterator[Operated]:
    """Ida is a patient of north, and dora, her guardian, one of south; both begin anew in each test."""
    for name, node in (("ida", "north"), ("dora", "south")):
        shared.ask("key", "new", name, "--no-passphrase")
        shared.ask("patient", "register", "--as", name, "--node", node)
    yield shared
    for name in ("ida", "dora"):
        (shared.folder / "wallet" / f"{name}.key").unlink()


def appoint(network: Operated, file: Path, second: str = "south") -> tuple[str, ...]:
    granted = ("--guardian", "dora", "--scope", "read", "--scope", "consent", "--until", "30d")
    return ("patient", "appoint-guardian", "ida", *granted, "--second", second, "--for-second", str(file))


def grant(network: Operated) -> tuple[str, ...]:
    return ("consent", "grant", "--patient", "ida", "--to", "ben", "--purpose", "TREAT", "--as", "dora")


def test_two_hospitals_attest_a_guardian_who_then_acts_for_the_patient(court: Operated, tmp_path: Path) -> None:
    file = tmp_path / "guardian.json"

    drafted = court.ask(*appoint(court, file), "--node", "north")
    before = court.refusal(*grant(court), "--node", "south", exit_code=4)["code"]
    appointed = court.ask("patient", "confirm-guardian", str(file), "--yes", "--node", "south")

    assert (drafted["status"], before) == ("unsigned", "delegation.not_given")
    assert appointed["attested_by"] == ["north", "south"]
    assert court.ask(*grant(court), "--node", "south")["status"] == "ok"
    (shown,) = court.ask("patient", "delegates", "ida", "--node", "north")["delegates"]
    assert (shown["scopes"], shown["attested_by"]) == (["read", "consent"], ["north", "south"])
    trail = court.ask("audit", "patient", "ida", "--node", "north")["entries"]
    assert [line["action"] for line in trail[-2:]] == ["appoint-guardian", "grant"]
    assert (trail[-2]["delegate"], trail[-2]["attested_by"]) == (shown["delegate"], ["north", "south"])


def test_a_guardian_does_not_read_what_she_hid_from_everybody_before_until_he_ends_that(
    court: Operated, tmp_path: Path
) -> None:
    (note := tmp_path / "note.txt").write_text("Takes dolutegravir.")
    added = court.ask("record", "add", str(note), "--patient", "ida", "--sensitivity", "HIV", "--node", "north")
    hide = ("consent", "exclude", "--patient", "ida", "--sensitivity", "HIV", "--node", "north")
    read = ("record", "get", added["record"], "--as", "dora", "--purpose", "FAMRQT", "--node", "south")
    exclusion = court.ask(*hide)["exclusion"]
    court.ask(*appoint(court, file := tmp_path / "guardian.json"), "--node", "north")
    court.ask("patient", "confirm-guardian", str(file), "--yes", "--node", "south")
    assert court.refusal(*read, "--out", str(tmp_path / "read"), exit_code=4)["code"] == "consent.denied"

    court.ask("consent", "end-exclusion", exclusion, "--as", "dora", "--node", "south")
    assert "dolutegravir" in court.run(*read).stdout

    court.ask(*hide)

    assert court.refusal(*read, "--out", str(tmp_path / "read"), exit_code=4)["code"] == "consent.denied"


def test_the_first_hospital_ends_it(court: Operated, tmp_path: Path) -> None:
    file = tmp_path / "guardian.json"
    court.ask(*appoint(court, file), "--node", "north")
    court.ask("patient", "confirm-guardian", str(file), "--yes", "--node", "south")

    ended = court.ask("patient", "end-guardianship", "--patient", "ida", "--guardian", "dora", "--node", "north")

    assert ended["status"] == "ok"
    assert court.refusal(*grant(court), "--node", "south", exit_code=4)["code"] == "delegation.not_given"


def test_the_second_hospital_reads_before_it_signs(court: Operated, tmp_path: Path) -> None:
    file = tmp_path / "guardian.json"
    court.ask(*appoint(court, file), "--node", "north")
    confirm = ("patient", "confirm-guardian", str(file))

    assert court.refusal(*confirm, "--node", "south", exit_code=2)["code"] == "usage"
    assert court.refusal(*confirm, "--yes", "--node", "north", exit_code=4)["code"] == "second.not_yours"


def test_one_hospital_is_not_the_second_too(court: Operated, tmp_path: Path) -> None:
    refused = court.refusal(*appoint(court, tmp_path / "guardian.json", "north"), "--node", "north", exit_code=4)

    assert refused["code"] == "guardian.members"


def test_the_first_hospital_learns_at_once_what_the_ledger_would_refuse(court: Operated, tmp_path: Path) -> None:
    file = tmp_path / "guardian.json"
    court.ask("key", "new", "tim", "--no-passphrase")

    past = court.refusal(*appoint(court, file), "--until", "2020-12-31", "--node", "north", exit_code=1)
    stranger = court.refusal(*appoint(court, file), "--guardian", "tim", "--node", "north", exit_code=5)

    assert (past["code"], stranger["code"]) == ("delegation.period_over", "identity.unknown")
    assert not file.exists()


def test_an_emergency_is_not_signed_as_an_appointment(court: Operated, tmp_path: Path) -> None:
    file = tmp_path / "guardian.json"
    court.ask(*appoint(court, file), "--node", "north")

    refused = court.refusal("access", "second", str(file), "--as", "ben", "--yes", "--node", "south", exit_code=6)

    assert refused["code"] == "second.invalid"
