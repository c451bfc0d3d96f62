"""A read without a quorum reaches the ledger after the outage. Each report for the outage still has it."""

from pathlib import Path

from caretrace.keys.did import encode_did
from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.emergency import OpenEmergencyByLogin, SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.outage import encode_request, statement_of
from caretrace.protocol.transaction import decode_transaction, derived_id, encode_envelope, sign_body
from node.ledger.views.rendering import format_time_ms, format_time_s
from tests.support.fixtures.privacy_officer_commands_fixtures import ask
from tests.support.operated_nodes import operated
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
BEN = Actor("ben")


def test_each_report_for_an_outage_has_the_reads_that_were_reported_afterwards(tmp_path: Path) -> None:
    with operated(tmp_path, version=9) as network:
        chain = network.chain
        chain.register(PIA)
        chain.enrol(BEN)
        (tmp_path / "note.txt").write_text("Allergic to penicillin")
        adding = ("record", "add", str(tmp_path / "note.txt"), "--patient", encode_did(PIA.key), "--node", "north")
        record = IdKind.RECORD.parse(network.ask(*adding)["record"])
        read_s = chain.time_s
        chain.time_ms += 7_200_000

        def report(call, *signers: Actor) -> bytes:
            keys = [each.key for each in signers]
            body = encode_request(chain.genesis.chain_id, bytes(16), read_s, "south", keys, call)
            request = decode_transaction(encode_envelope(body, [sign_body(body, each.seed) for each in signers]))
            statement = statement_of(request)
            assert chain.do(DECLARED[type(statement)].name, statement, [service("north")], "north").code == "ok"
            return derived_id(request.id)

        def affected(from_s: int, until_s: int) -> int:
            period = ("--from", format_time_s(from_s), "--until", format_time_s(until_s))
            return len(ask(network, "breach", encode_did(BEN.key), "--noticed", "1h", *period)["patients"])

        case = report(OpenEmergencyByLogin(PIA.key, "OVRER", (), (SealedWords(bytes(32), bytes(560)),), None), BEN)
        report(DiscloseRecords((record,), "north", "ETREAT", case), BEN, service("north"))

        assert affected(read_s - 60, read_s + 60) == 1
        assert affected(read_s - 120, read_s - 60) == 0
        assert affected(read_s + 60, read_s + 120) == 0

        def listed(*command: str, around_s: int, key: str = "entries") -> list:
            period = ("--from", format_time_s(around_s - 60), "--until", format_time_s(around_s + 60))
            found = network.ask(*command, *period, "--node", "north")[key]
            return [each for each in found if each.get("action", "read") == "read"]

        pia = encode_did(PIA.key)
        for around_s, count in ((read_s, 1), (read_s + 3600, 0), (chain.time_s, 1)):
            for trail in (
                ("patient", pia),
                ("patient", pia, "--prove"),
                ("practitioner", encode_did(BEN.key)),
                ("record", IdKind.RECORD.id(record)),
                ("member", "north"),
                ("network", "--all"),
            ):
                assert len(listed("audit", *trail, around_s=around_s)) == count, trail
            rows = listed("audit", "patient", pia, "--looks", around_s=around_s, key="looks")
            looks = [(each["origin"], each["action"]) for row in rows for each in row["entries"]]
            assert looks.count(("ledger", "read")) == count
            disclosures = listed("audit", "disclosures", pia, "--all", around_s=around_s, key="disclosures")
            assert [each["date"] for each in disclosures] == [format_time_ms(read_s * 1000)] * count
        assert "was opened without a quorum" in network.run("access", "cases", "--node", "north").output
