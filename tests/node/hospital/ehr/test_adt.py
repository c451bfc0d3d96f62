"""Messages of HL7 version 2 by MLLP register patients, declare treatments, join numbers and start copies."""

import socket
import time
from contextlib import asynccontextmanager

import hl7
import pytest
import trio
import trio.testing

from node.formats.fhir.patient_matching import traits_of
from node.formats.hl7v2.ack import Hl7Rejection, build_ack
from node.hospital.ehr.hl7 import mllp
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.people.unclaimed import RegistrationOptOut
from node.ledger.contracts.signers import is_unclaimed_patient
from node.ledger.contracts.treatment import TREATMENTS
from tests.support.api_server import until
from tests.support.ehr_network import ehr_town
from tests.support.fhir_gateways import PIA
from tests.support.mock_ehr import SYSTEM, entry, patient
from tests.support.small_ledger import Actor

OWN = "^^^NORTH&2.999.1&ISO^MR"
UNA = f"PID|1||5007{OWN}||Müller^Una||19510209|F"


@pytest.fixture
async def town(tmp_path):
    async with ehr_town(tmp_path, registers=True) as made:
        yield made


def message(kind, *segments, header="P|2.5.1"):
    return "\r".join((f"MSH|^~\\&|EHR|NORTH|CARETRACE|NORTH|20261201120000||{kind}|MSG-1|{header}", *segments, ""))


async def send(town, text, encoding="utf-8"):
    """The code and the words of the acknowledgement, as another library reads it."""
    answer = hl7.parse((await town.source.admissions.handle_message(text.encode(encoding))).decode("latin-1"))
    fields = [*map(str, answer.segment("MSA")), ""]
    assert (fields[2], str(answer.segment("MSH")[5])) == (("MSG-1", "EHR") if text.startswith("MSH") else ("", ""))
    return fields[1] if fields[1] in ("AA", "CA") else (fields[1], fields[3])


def owner(town, number):
    return town.north.mrn_index.owner(f"{SYSTEM}|{number}")


def treatment(town, did=PIA.key):
    return TREATMENTS.get(town.chain.kept.state, did, "north")


async def test_an_admission_registers_a_patient_once_declares_the_treatment_and_has_the_file_copied(town):
    town.vote_for_treatments()
    town.ehr.put(patient("p7", "5007", "Müller", "Una"), entry("AllergyIntolerance", "a7", "Latex", of="p7"))

    assert await send(town, message("ADT^A01", UNA, "PV1|1|I")) == "AA"
    did = owner(town, "5007")
    height = town.chain.kept.head.height
    assert (await send(town, message("ADT^A01", UNA, "PV1|1|I")), town.chain.kept.head.height) == ("AA", height)

    assert (is_unclaimed_patient(town.chain.kept.state, did), treatment(town, did).reason) == (True, "inpatient")
    assert treatment(town, did).end_s - town.chain.time_s == pytest.approx(14 * 86_400, abs=600)
    await town.settle()
    assert [*(await town.source.progress.copies(did)).entries] == ["AllergyIntolerance/a7"]


async def test_only_the_discharge_from_the_stay_ends_its_treatment(town):
    town.vote_for_treatments()
    pia = f"PID|1||4711{OWN}||Sommer^Pia||19510209"
    for kind, visit in (("A01", "I"), ("A04", "O"), ("A03", "O")):
        assert await send(town, message(f"ADT^{kind}", pia, f"PV1|1|{visit}")) == "AA"
        assert treatment(town).reason == "inpatient"

    for _ in range(2):
        assert (await send(town, message("ADT^A03", pia, "PV1|1|I")), treatment(town)) == ("AA", None)


def visit(event, number="", kind="I", at="", also=""):
    """A message about a visit of Pia. ``also`` makes it another message with the same meaning."""
    pia = f"PID|1||4711{OWN}||Sommer^Pia||19510209"
    return message(f"ADT^{event}", f"EVN|{event}|{at}||{also}", pia, f"PV1|1|{kind}{'|' * 17}{number}")


TODAY = time.strftime("%Y%m%d", time.gmtime())
IN = visit("A01", "V1")
OUT = visit("A03", "V1")
STORIES = {
    "an admission is repeated after its discharge": ([IN, OUT, IN], None),
    "the same, with no visit and a new time": (
        [visit("A01"), visit("A03"), visit("A01").replace("1200", "1300")],
        None,
    ),
    "another admission comes for an ended visit": ([IN, OUT, visit("A01", "V1", also="1")], None),
    "a discharge overtakes its admission": ([OUT, IN], None),
    "a discharge is repeated during the next stay": ([IN, OUT, visit("A01", "V2"), OUT], "inpatient"),
    "the discharge of an earlier stay is late": ([IN, visit("A01", "V2"), OUT], "inpatient"),
    "a discharge is about an unknown stay": ([IN, visit("A03", "V0")], "inpatient"),
    "an earlier stay never had a discharge": ([IN, visit("A01", "V2"), visit("A03", "V2")], None),
    "a discharge is cancelled, and then repeated": ([IN, OUT, visit("A13", "V1"), OUT], "inpatient"),
    "an admission is cancelled, and made again": ([IN, visit("A11", "V1"), visit("A01", "V1", also="1")], "inpatient"),
    "a later admission has the same number": (
        [
            IN,
            visit("A03", "V1", at=f"{TODAY}1000+0100"),
            visit("A01", "V1", at=f"{TODAY}0930+0000"),
            visit("A03", "V1", at=TODAY),
        ],
        "inpatient",
    ),
    "a discharge does not state the class": ([IN, visit("A03", "V1", kind="")], None),
    "one of two visits to clinics ends": (
        [visit("A04", "V1", "O"), visit("A04", "V2", "O"), visit("A03", "V2", "O")],
        "outpatient",
    ),
    "a stay gets another number": ([IN, visit("A50", "V2") + "MRG|||||V1", visit("A03", "V2")], None),
}


@pytest.mark.parametrize("story", STORIES)
async def test_a_late_or_repeated_message_neither_opens_a_file_nor_ends_a_stay_also_after_a_restart(town, story):
    (*earlier, last), reason = STORIES[story]
    town.vote_for_treatments()
    for each in earlier:
        assert await send(town, each) == "AA"
    town.start()

    assert (await send(town, last), treatment(town) and treatment(town).reason) == ("AA", reason)


async def test_a_merge_that_is_repeated_after_its_undoing_is_not_carried_out_until_a_year_has_passed(town):
    merge = message("ADT^A40", f"PID|1||4800{OWN}", f"MRG|4711{OWN}")
    for each in (merge, message("ADT^A37", f"PID|1||4711{OWN}", f"PID|2||4800{OWN}"), merge):
        assert await send(town, each) == "AA"
    assert owner(town, "4800") is None

    town.ahead_s = 366 * 86_400  # Only this machine's clock says so.
    await town.source.upkeep.do()
    town.ahead_s = 0
    assert (await send(town, merge), owner(town, "4800")) == ("AA", None)

    town.chain.time_ms += 366 * 86_400_000
    town.vote_for_treatments()  # Its block has the new time.
    await town.source.upkeep.do()
    assert (await send(town, merge), owner(town, "4800")) == ("AA", PIA.key)


@pytest.mark.parametrize(("day", "merged_into"), [("20260301", None), ("20260303", PIA.key)])
async def test_a_merge_that_arrives_after_its_unlink_counts_only_if_it_is_later(town, day, merged_into):
    await send(town, message("ADT^A37", "EVN||20260302", f"PID|1||4711{OWN}", f"PID|2||4800{OWN}"))

    await send(town, message("ADT^A40", f"EVN||{day}", f"PID|1||4800{OWN}", f"MRG|4711{OWN}"))

    assert owner(town, "4800") == merged_into


async def test_a_hospital_names_its_own_type_of_numbers(town):
    town.start(registers=True, mllp_number_types=("epi",))

    assert await send(town, message("ADT^A01", UNA.replace("5007", f"1{OWN}~5007").replace("MR|", "EPI|"))) == "AA"
    assert (owner(town, "1"), bool(owner(town, "5007"))) == (None, True)


@pytest.mark.parametrize(("version", "kind", "place"), [("2.5.1", "ACK^A01^ACK", 8), ("2.3", "ACK^A01", 1)])
async def test_an_acknowledgement_has_the_form_of_its_version_and_the_whole_reason(town, version, kind, place):
    text = message("ADT^A01", UNA.replace(OWN, "^^^ELSEWHERE^MR"), header=f"P|{version}")

    answer = hl7.parse((await town.source.admissions.handle_message(text.encode())).decode())

    assert (str(answer.segment("MSH")[9]), "message names ELSEWHERE" in str(answer.segment("ERR")[place])) == (
        kind,
        True,
    )


@pytest.mark.parametrize(
    ("modes", "codes"),
    [
        ("|", ["AA", "AE"]),
        ("NE|NE", [None, None]),
        ("AL|AL", ["CA", "CE"]),
        ("ER|NE", [None, "CE"]),
        ("ER|AL", ["AA", "AE"]),
        ("NE|SU", ["AA", None]),
    ],
)
def test_a_sender_gets_only_the_acknowledgements_that_it_asks_for(modes, codes):
    text = message("ADT^A01", header=f"P|2.5|||{modes}").encode()

    answers = [build_ack(text, each, 0).decode() for each in (None, Hl7Rejection("code", "words"))]

    assert [str(hl7.parse(each).segment("MSA")[1]) if each else None for each in answers] == codes


@pytest.mark.parametrize("reason", ["setting", "objection"])
async def test_an_admission_registers_nobody_against_the_setting_or_an_objection(town, reason):
    town.start(registers=reason != "setting")
    if reason == "objection":
        town.north.registrar.objections.add(RegistrationOptOut(f"{SYSTEM}|5007", ChangeAttribution(0, "desk", "")))

    assert (await send(town, message("ADT^A01", UNA)), owner(town, "5007"), await town.problems()) == ("AA", None, [])


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (message("ADT^A04^ADT_A01", UNA.replace("5007", "77^^^AOK^SN~5007")).replace("\r", "\r\n"), "utf-8"),
        (message("ADT^A01", UNA.replace(OWN, "^^^KIS^PI"), header="P|2.3||||||8859/1"), "latin-1"),
        (message("ADT", "EVN|A01", UNA.replace(OWN, ""), header="P|2.1").replace("\r", "\n"), "utf-8"),
        (message("ADT^A01", UNA, "OBX|1|ED|||" + "A" * 1_000_000).replace("|", "#").replace("^", "$"), "utf-8"),
        (message("ADT^A01", UNA.replace(OWN, "^^^KIS^mrn")), "utf-8"),
    ],
    ids=["several numbers", "local authority", "version 2.1", "other separators", "type MRN"],
)
async def test_messages_are_read_as_systems_write_them(town, text, encoding):
    town.start(registers=True, mllp_authority="KIS")

    assert await send(town, text, encoding) == "AA"
    assert town.north.patient_search.names.by_did(owner(town, "5007")).person.name == "Una Müller"


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (message("ADT^A01", UNA.replace(OWN, "^^^OTHER^MR")), "mllp_authority"),
        (message("ADT^A01", UNA.replace(OWN, "^^^^SS")), "no MRN of this hospital"),
        (message("ADT^A01", UNA.replace("^MR", "^AN")), "mllp_number_types"),
        (message("ADT^A01", UNA.replace("5007", "UNKNOWN")), "no MRN of this hospital"),
        (message("ADT^A43", UNA, f"MRG|4711{OWN}"), "not supported"),
        (message("ADT^A40", UNA, f"MRG|4711{OWN}", UNA, "MRG|1^^^OTHER^MR"), "MRG-1 has no MRN"),
        (message("ADT^A37", UNA), "two patients"),
        (message("ADT^A01", UNA, header="T|2.5"), "training"),
        (message("ADT^A01"), "no PID"),
        (message("ADT^A01", "PID"), "no PID"),
        ("hello", "MSH"),
    ],
)
async def test_a_message_that_is_refused_is_named_to_its_sender_and_to_the_operator(town, text, words):
    town.vote_for_treatments()
    await town.north.mrn_index.learn(PIA.key, [f"{SYSTEM}|4711"], traits_of([patient("p1", "4711")]))
    height = town.chain.kept.head.height

    code, said = await send(town, text)

    ((_, problem),) = await town.source.problems()
    assert (code, words in said, words in problem.detail, town.chain.kept.head.height) == ("AE", True, True, height)
    assert owner(town, "5007") is None
    town.chain.time_ms += 8 * 86_400_000
    is_parked = problem.code == "source.message_no_number"
    assert len(await town.problems()) == is_parked


async def test_a_message_is_to_be_sent_again_while_the_ledger_stands_still(town, autojump_clock):
    autojump_clock.autojump_threshold = 0.2
    town.chain.is_holding = True
    enhanced = message("ADT^A01", UNA, header="P|2.5|||AL|NE")
    assert ((await send(town, enhanced))[0], len(await town.problems())) == ("CR", 1)

    town.chain.is_holding = False
    town.chain.order_held()
    assert (await send(town, enhanced), await town.problems(), bool(owner(town, "5007"))) == ("CA", [], True)


async def test_a_result_has_only_results_searched_again_also_after_a_restart(town):
    result = message("ORU^R01", f"PID|1||4711{OWN}", "OBR|1")
    assert (await send(town, result), town.source.progress.files) == ("AA", {})
    town.grant()
    await town.settle()
    town.ehr.put(entry("Observation", "o1", "Potassium"))
    town.ehr.requests.clear()

    assert await send(town, result) == "AA"
    town.start()
    await town.settle()

    searched = [each.partition("?")[0] for each in town.ehr.requests if "?patient=p1" in each]
    assert searched == ["DiagnosticReport", "Observation", "DocumentReference"]
    assert [*(await town.source.progress.copies(PIA.key)).entries] == ["Observation/o1"]


async def test_a_merge_gives_the_new_number_to_the_file_and_to_an_objection_of_the_old_one(town):
    town.north.registrar.objections.add(RegistrationOptOut(f"{SYSTEM}|6000", ChangeAttribution(0, "desk", "")))
    pairs = (f"PID|1||4800{OWN}", f"MRG|4711{OWN}", f"PID|2||6001{OWN}", f"MRG|6000{OWN}")

    assert await send(town, message("ADT^A40", *pairs)) == "AA"

    assert (owner(town, "4800"), owner(town, "4711"), owner(town, "6001")) == (PIA.key, PIA.key, None)
    assert town.north.registrar.objections.find([f"{SYSTEM}|6001"]) is not None


async def test_a_merge_of_two_files_waits_for_a_person(town):
    await town.link(other := Actor("pia again"), "4800")

    assert await send(town, message("ADT^A40", f"PID|1||4800{OWN}", f"MRG|4711{OWN}")) == "AA"
    town.start()
    town.chain.time_ms += 30 * 86_400_000
    ((_, problem),) = await town.source.problems()
    assert (owner(town, "4711"), f"move-number '{SYSTEM}|4711' --to did:" in problem.detail) == (PIA.key, True)

    await town.north.mrn_index.link(other.key, [f"{SYSTEM}|4711"], ChangeAttribution(0, "operator", "merged"))
    assert await town.problems() == []


# --- The connection ---------------------------------------------------------------------------------------------------


@asynccontextmanager
async def connected(town):
    async def as_it_is(run, *arguments):
        await run(*arguments)

    listener = socket.create_server(("127.0.0.1", 0))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(town.source.listener.run, listener, as_it_is)
        async with await trio.open_tcp_stream(*listener.getsockname()) as stream:
            yield stream
        nursery.cancel_scope.cancel()


async def test_messages_may_come_in_any_pieces_and_each_gets_its_answer(town):
    frames = b"".join(b"\x0b" + message("ADT^A01", UNA.replace("5007", each)).encode() + b"\x1c\r" for each in "123")
    async with connected(town) as stream:
        for piece in (frames[:1], frames[1:50], frames[50:-1], frames[-1:]):
            await stream.send_all(piece)
            await trio.testing.wait_all_tasks_blocked()
        answers = b""
        while answers.count(b"\x1c\r") < 3:
            answers += await stream.receive_some()

    assert (answers.count(b"\rMSA|AA|MSG-1\r\x1c\r"), answers.count(b"\x0bMSH|")) == (3, 3)
    assert len({owner(town, each) for each in "123"} - {None}) == 3


@pytest.mark.parametrize("content", [b"", b"\r\n", b"\x06", b"\x15"], ids=["empty", "blank", "commit", "no commit"])
async def test_a_frame_without_a_message_gets_no_answer(town, content):
    async with connected(town) as stream:
        for each in (content, message("ADT^A01", UNA).encode()):
            await stream.send_all(b"\x0b" + each + b"\x1c\r")
        answers = b""
        while b"\x1c\r" not in answers:
            answers += await stream.receive_some()

    assert answers.partition(b"\x1c")[0].endswith(b"MSA|AA|MSG-1\r")


async def test_a_message_that_is_too_large_is_refused_and_the_connection_goes_on(town):
    large = message("ADT^A01", UNA, "OBX|1|ED|||" + "A" * (17 << 20))
    silent = message("ADT^A01", UNA.replace("5007", "1"), header="P|2.5|||NE|NE")
    async with connected(town) as stream:
        for each in (large, silent, message("ADT^A01", UNA.replace("5007", "2"))):
            await stream.send_all(b"\x0b" + each.encode() + b"\x1c\r")
        answers = b""
        while answers.count(b"\x1c\r") < 2:
            answers += await stream.receive_some()

    first, second, _ = answers.split(b"\x1c\r")
    assert (b"MSA|AE|MSG-1|the message has more than" in first, b"MSA|AA" in second) == (True, True)
    assert [bool(owner(town, each)) for each in ("5007", "1", "2")] == [False, True, True]


@pytest.mark.parametrize(
    ("senders", "sent", "words"),
    [
        (("192.0.2.0/24",), b"\x0b" + message("ADT^A01", UNA).encode() + b"\x1c\r", "mllp_senders"),
        ((), b"\x16\x03\x01", "0x0b"),
        ((), b"\x0b" + b"x" * 2000, "more than"),
        ((), b"\x0bMSH|", "is incomplete"),
    ],
)
async def test_a_sender_that_is_not_listed_or_breaks_the_framing_is_disconnected(
    town, monkeypatch, senders, sent, words
):
    monkeypatch.setattr(mllp, "MESSAGE_BYTES_MAX", 1000)
    town.start(registers=True, mllp_senders=senders)
    async with connected(town) as stream:
        await stream.send_all(sent)
        if not senders:
            await stream.send_eof()
        await until(lambda: town.source.metrics().problems == 1)

    ((_, problem),) = await town.source.problems()
    assert (problem.entry, words in problem.detail, owner(town, "5007")) == ("Sender/127.0.0.1", True, None)
    (condition,) = town.source.conditions()
    assert (condition.severity, words in condition.text) == ("warning" if senders else "fault", True)
    town.chain.wait(300)
    assert ([*town.source.conditions()], await town.source.problems()) == ([], [])


async def is_acknowledged(stream):
    await stream.send_all(b"\x0b" + message("ADT^A01", UNA).encode() + b"\x1c\r")
    return b"MSA|AA" in await stream.receive_some()


async def test_the_fault_of_a_disconnected_channel_ends_when_it_is_back_and_not_when_another_sends(town):
    async with connected(town) as broken, await trio.open_tcp_stream(*broken.socket.getpeername()) as other:
        assert await is_acknowledged(other)
        await broken.send_all(b"MSH|")
        await until(lambda: any(town.source.conditions()))
        assert await is_acknowledged(other)
        assert any(town.source.conditions())

        async with await trio.open_tcp_stream(*other.socket.getpeername()) as repaired:
            assert await is_acknowledged(repaired)
        assert [*town.source.conditions()] == []


async def test_the_longest_idle_connection_gives_way_to_a_new_one(town, monkeypatch):
    monkeypatch.setattr(mllp, "CONNECTIONS_MAX", 2)
    async with connected(town) as used, await trio.open_tcp_stream(*used.socket.getpeername()) as forgotten:
        assert await is_acknowledged(forgotten)
        assert await is_acknowledged(used)
        async with await trio.open_tcp_stream(*used.socket.getpeername()) as new:
            assert await is_acknowledged(new)

        assert await forgotten.receive_some() == b""
        assert await is_acknowledged(used)
