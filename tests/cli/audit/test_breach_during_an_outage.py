"""A read without a quorum reaches the ledger after the outage. A breach report for the outage still has it."""

from pathlib import Path

from caretrace.keys.did import encode_did
from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.emergency import OpenEmergencyByLogin, SealedWords
from caretrace.protocol.ids import IdKind
from caretrace.protocol.outage import encode_request, statement_of
from caretrace.protocol.transaction import decode_transaction, derived_id, encode_envelope, sign_body
from node.ledger.views.rendering import format_time_s
from tests.support.fixtures.privacy_officer_commands_fixtures import ask
from tests.support.operated_nodes import operated
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
BEN = Actor("ben")


def test_a_breach_report_for_an_outage_has_the_reads_that_were_reported_afterwards(tmp_path: Path) -> None:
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
