"""What operators and patients are told of copies and of erasures."""

from pathlib import Path
from typing import Any

import pytest

from caretrace.keys.keyfile import create_key_file
from caretrace.protocol.codec import parse_typed_id
from caretrace.protocol.consent import Grant
from caretrace.protocol.record import DestroyedRecord, HoldRecord
from tests.support.audit_trail_ledger import holder
from tests.support.governance_ledger import organisation, vote_out
from tests.support.operated_nodes import Operated, operated
from tests.support.provisions import provision
from tests.support.small_ledger import service


def kept_by(network: Operated, member: str) -> str:
    """Add a record of pia's at north, and have the ledger let another hospital hold it too."""
    path = network.folder / "result.json"
    path.write_text('{"resourceType": "Observation"}')
    add = ("record", "add", str(path), "--patient", "pia", "--category", "laboratory", "--node", "north")
    record: str = network.ask(*add)["record"]
    sharing = provision(members=(member,), actions=("share",), purposes=("TREAT",))
    network.chain.do("consent.grant", Grant(sharing, None), [holder(network, "pia")])
    holding = HoldRecord(parse_typed_id("r", record))
    assert network.chain.do("record.hold", holding, [service(member)], member).code == "ok"
    return record


def test_a_hospital_whose_records_stay_readable_is_removed_without_force(network: Operated) -> None:
    kept_by(network, "south")

    def sign(member: str, *command: str) -> dict[str, Any]:
        file = network.folder / f"{member}.key"
        create_key_file(file, "organisation", {"organisation": organisation(member).seed}, None)
        # Only two members have a node here.
        return network.ask("members", *command, "--key", str(file), "--despite-silent", "--node", "south")

    proposal = sign("south", "propose", "remove", "north", "--allow-fewer-than-four")["proposal"]

    assert [sign(member, "vote", proposal)["decision"] for member in ("east", "west")] == ["open", "accepted"]


def test_a_hospital_that_was_removed_and_never_answered_is_named_so_and_the_certificate_proves_it(
    network: Operated,
) -> None:
    record = kept_by(network, "west")
    folder = network.folder
    network.ask("record", "erase", record, "--as", "pia", "--node", "north")
    network.chain.do("record.destroyed", DestroyedRecord(parse_typed_id("r", record)), [service("north")])
    showing = ("record", "erasure", record, "--node", "north")
    waiting = network.ask(*showing)

    vote_out(network.chain, "west")
    height = network.chain.kept.head.header.height
    gone = network.ask(*showing, "--out", str(folder / "erased.certificate"))
    network.ask("ledger", "export", "--epochs", "--out", str(folder / "epochs.bin"), "--node", "north")
    offline = ("--genesis", str(network.genesis_file), "--epochs", str(folder / "epochs.bin"))
    proven = network.ask("receipt", "verify", str(folder / "erased.certificate"), *offline)

    assert (waiting["status"], waiting["missing"], waiting["never_answered"]) == ("requested", ["west"], [])
    for shown in (gone, proven):
        assert (shown["status"], shown["missing"], shown["never_answered"]) == ("incomplete", [], ["west"])
        assert [(each["removed"] or {}).get("height") for each in shown["holders"]] == [None, height]
    assert f"removed at height {height}, never answered" in network.run(*showing).output


def test_hospitals_that_nobody_has_asked_to_erase_a_record_owe_no_answer(network: Operated) -> None:
    record = kept_by(network, "west")
    showing = ("record", "erasure", record, "--node", "north")

    before = network.run(*showing).output
    network.ask("record", "erase", record, "--as", "pia", "--node", "north")
    after = network.run(*showing).output

    assert (before.count("not asked"), before.count("no answer yet")) == (2, 0)
    assert (after.count("not asked"), after.count("no answer yet")) == (0, 2)


def test_a_patient_takes_a_copy_back_and_the_hospital_can_be_given_it_again(tmp_path: Path) -> None:
    with operated(tmp_path) as network:
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "--as", "pia", "--node", "north")
        record = kept_by(network, "south")
        taking = ("record", "take-back", record, "--as", "pia", "--node", "north", "--from")

        taken = network.ask(*taking, "South")
        refusals = [network.run(*taking, member, "--json").output for member in ("south", "north", "east")]
        owed = network.ask("record", "erasures", "--node", "south")["erasures"]
        trail = network.run("audit", "patient", "pia", "--node", "north").output
        network.run("record", "hold", record, "--node", "south")

        assert [row["record"] for row in taken["records"]] == [each["record"] for each in owed] == [record]
        for code, output in zip(("taken_back_before", "original", "no_copy"), refusals, strict=True):
            assert f'"record.{code}"' in output
        assert "taken back from south" in trail
        assert network.ask("record", "erasures", "--node", "south")["erasures"] == []


@pytest.mark.parametrize(("version", "said"), [(2, "stay there"), (3, "destroy the copies")])
def test_a_patient_who_revokes_a_consent_for_copies_learns_what_happens_to_them(
    tmp_path: Path, version: int, said: str
) -> None:
    with operated(tmp_path, version=version) as network:
        network.ask("key", "new", "pia", "--no-passphrase")
        network.ask("patient", "register", "--as", "pia", "--node", "north")
        sharing = ("--patient", "pia", "--to", "south", "--action", "share", "--purpose", "TREAT", "--node", "north")
        consent = network.ask("consent", "grant", *sharing)["consent"]

        assert said in network.run("consent", "revoke", consent, "--node", "north").stderr
