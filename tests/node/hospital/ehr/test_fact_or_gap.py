"""After any acknowledgement, a message's fact is in its patient's chart, is a gap, or was withheld on purpose.

If no patient can be told, the operator is.
"""

from functools import partial
from random import Random

import pytest
import trio.testing

from node.formats.hl7v2.segments import segments_of
from node.hospital.ehr.hl7 import inbox, mllp
from node.hospital.ehr.hl7.errors import clear_feed_problem
from node.hospital.ehr.hl7.mllp import END, START
from node.settings.config import CONVERTED_MESSAGES, EhrSettings
from tests.support.two_ehrs import in_region, two_ehrs

BOM = b"\xef\xbb\xbf"
FRAME_BYTES_MAX = 100_000
CONTENTS = {
    "Observation": ("ORU^R01", "OBR|1||L1|Panel|||202603010900\rOBX|1|NM|K^Finding||6.9|mmol/L|||||F"),
    "AllergyIntolerance": ("ADT^A60", "IAM|1|DA|^Finding"),
    "Condition": ("ADT^A08", "DG1|1||^Finding"),
}


def build(kind, mrn, segments):
    header = f"MSH|^~\\&|EHR|NORTH|CT|NORTH|20260301120000||{kind}|{kind[4:]}-{mrn}|P|2.5.1"
    patient = f"PID|1||{mrn}^^^NORTH^MR~77{mrn}^^^NHS^NH||Holm^Ida||19{mrn[1:]}0203|F|||Elm Street"
    return f"{header}\r{patient}\r{segments}\r".encode()


def clinical(fhir_type, mrn):
    kind, segments = CONTENTS[fhir_type]
    return build(kind, mrn, segments)


def replacing(old, new):
    return lambda message: message.replace(old, new)


from_laboratory = replacing(b"^^^NORTH", b"^^^NLAB")
APPOINTMENT = build("SIU^S12", "199", "SCH|1")
LARGE_APPOINTMENT = build("SIU^S12", "199", "SCH|1|" + "A" * 2 * FRAME_BYTES_MAX)
DEFECTS = {
    "a bare PV1": (replacing(b"Street\r", b"Street\rPV1\r"), "fact"),
    "a comment in lines": (lambda each: each + b"NTE|1||History:\rPID treated in 2019\rMSH2 intact\r", "fact"),
    "a byte order mark": (lambda each: BOM + each, "fact"),
    "indented segments": (replacing(b"\r", b"\r  "), "fact"),
    "a street in code page 850": (replacing(b"Elm", "Mühlen".encode("cp850")), "gap"),
    "a batch": (lambda each: b"BHS|^~\\&\r" + APPOINTMENT + each + b"BTS|2\r", "fact"),
    "another authority": (from_laboratory, "gap"),
    "a large PDF": (lambda each: each + b"OBX|9|ED|||" + b"A" * 2 * FRAME_BYTES_MAX, "gap"),
    "the middle of a large batch": (lambda each: LARGE_APPOINTMENT + each + LARGE_APPOINTMENT, "gap"),
    "a name in code page 850": (replacing(b"Ida", "Ida^Gül".encode("cp850")), "gap"),
    "a lost end byte": (lambda each: each + START + APPOINTMENT, "gap"),
    "a short header": (lambda each: b"MSH|^~\\&|EHR\r" + each.partition(b"\r")[2], "gap"),
    "another authority and birth date": (lambda each: from_laboratory(each).replace(b"0203|", b"0204|"), "operator"),
    "another authority alone": (lambda each: from_laboratory(each).replace(b"^^^NHS", b"^^^AOK"), "operator"),
    "no header": (lambda each: each.partition(b"\r")[2], "operator"),
}
STATES = ("admitted", "unknown", "opted out before", "opted out after")
FACT = ["Finding"]
GAP = ["source.refused"]
SEEN = {
    "fact": {"admitted": FACT, "unknown": FACT, "opted out before": GAP, "opted out after": FACT},
    "gap": dict.fromkeys(STATES, GAP),
    "operator": {state: [] for state in STATES},
}
"""What her ward finds once she is admitted, and has withdrawn her opt-out."""


def start_feed(site, mode="committed"):
    authorities = {"mllp_authority": "NORTH", "mllp_national_authority": "NHS"}
    feed = EhrSettings(mllp="127.0.0.1:2575", mllp_store=(*CONVERTED_MESSAGES,), mllp_ack=mode, **authorities)
    site.start(source=feed)


async def send(site, message, before=b""):
    """Pass a message through the framing, and return the code of its acknowledgement."""
    stream = trio.testing.MemoryReceiveStream()
    stream.put_data(before + START + message + END)
    stream.put_eof()
    stream.receive_some = partial(stream.receive_some, 30_000)
    acks = []
    async for frame in mllp.read_mllp_frames(stream):
        ack = await site.node.ehr.admissions.handle_message(frame.content, frame.fault)
        if frame.wants_ack:
            acks.append(ack)
    (ack,) = acks
    await site.region.settle()
    await site.node.conversions.step()
    return ack.partition(b"MSA|")[2][:2].decode()


async def admit(site, mrn):
    assert await send(site, build("ADT^A01", mrn, "PV1|1|I")) == "AA"


async def set_opt_out(site, mrn, *, is_withdrawn):
    await site.node.patient_erasure.record_objection([f"{site.system}|{mrn}"], "desk", is_withdrawn=is_withdrawn)
    await check_parked(site)


async def check_parked(site):
    (worker,) = (each for each in site.node.ehr.workers if each.name == "source_parked")
    worker.rescan()
    await site.region.settle()


def kept_for(site, mrn):
    return [each for each in site.node.ehr.inbox.store.entries() if f"{site.system}|{mrn}" in each.mrns]


async def check_defect(site, random, mrn, defect):
    damage, outcome = DEFECTS[defect]
    state = random.choice(STATES)
    fhir_type = random.choice([*CONTENTS])
    message = clinical(fhir_type, mrn)
    damaged = damage(message).replace(b"\r", random.choice((b"\r", b"\n", b"\r\n")))
    case = (defect, state, fhir_type)
    if state != "unknown":
        await admit(site, mrn)
    if state == "opted out before":
        await set_opt_out(site, mrn, is_withdrawn=False)
    await clear_feed_problem(site.node.ehr.progress, "Message/")  # All messages without a control id share it.
    problems = await site.node.ehr.problems()

    assert await send(site, damaged, random.choice((b"", BOM))) == ("AA" if outcome == "fact" else "AE"), case

    assert (await site.node.ehr.problems() == problems) == (outcome == "fact"), case
    if state == "opted out after":
        await set_opt_out(site, mrn, is_withdrawn=False)
    if state.startswith("opted out"):
        assert kept_for(site, mrn) == [], case
        await set_opt_out(site, mrn, is_withdrawn=True)
    await admit(site, mrn)
    assert await site.see(mrn, fhir_type) == SEEN[outcome][state], case
    if outcome == "gap":
        await send(site, message)
        assert await site.see(mrn, fhir_type) == FACT, case


@pytest.mark.slow
@pytest.mark.seeds(2)
async def test_a_message_with_a_usual_defect_is_a_fact_or_a_gap_until_it_is_corrected(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(mllp, "MESSAGE_BYTES_MAX", FRAME_BYTES_MAX)
    random = Random(seed)
    async with two_ehrs(tmp_path) as region:
        start_feed(region.north, ("committed", "received")[seed % 2])
        for mrn, defect in enumerate(DEFECTS, 150):
            await check_defect(region.north, random, str(mrn), defect)


@pytest.mark.slow
@in_region
async def test_an_unusable_message_sets_a_protection_once_and_ends_none(north, monkeypatch):
    monkeypatch.setattr(mllp, "MESSAGE_BYTES_MAX", FRAME_BYTES_MAX)
    start_feed(north, "received")

    def policy_for(mrn):
        return north.node.protections.policy_for([f"{north.system}|{mrn}"])

    for mrn, defect, expected in (
        ("150", "a name in code page 850", "closed"),
        ("151", "a large PDF", "closed"),
        ("152", "a short header", "closed"),
        ("153", "another authority", "open"),
    ):
        damage, _ = DEFECTS[defect]
        protecting, ending = (build("ADT^A08", mrn, f"PD1{'|' * 12}{flag}") for flag in "YN")
        # This one still waits when the protection arrives.
        await north.node.ehr.admissions.handle_message(ending.replace(b"A08-", b"earlier"))
        assert [await send(north, damage(each)) for each in (protecting, ending)] == ["AE", "AE"]
        assert policy_for(mrn) == expected, defect

        await send(north, ending.replace(b"A08", b"A31"))
        await check_parked(north)
        assert policy_for(mrn) == "open", defect

    damage, _ = DEFECTS["a name in code page 850"]
    await send(north, damage(build("ADT^A08", "154", f"EVN||202603011000\rPD1{'|' * 12}Y")))
    await send(north, build("ADT^A31", "154", f"EVN||202603010900\rPD1{'|' * 12}N"))
    assert policy_for("154") == "closed", "a delayed message has ended it"


@in_region
async def test_unusable_messages_leave_room_for_good_ones_and_stay_gaps(north):
    start_feed(north)
    await admit(north, "150")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(inbox, "MESSAGES_MAX", 3)
        for mrn in ("151", "152", "153", "150"):
            await north.node.ehr.admissions.handle_message(from_laboratory(clinical("Observation", mrn)))

        assert await send(north, clinical("Condition", "150")) == "AA"

    assert (await north.see("150", "Observation"), await north.see("150", "Condition")) == (GAP, FACT)


@in_region
async def test_a_cut_message_is_never_stored_and_is_destroyed_when_its_patient_is_forgotten(north):
    start_feed(north)
    await admit(north, "150")
    await north.node.ehr.admissions.handle_message(clinical("Observation", "150"), "it is too large")
    start_feed(north)
    await check_parked(north)
    assert (await north.see("150", "Observation"), await north.see("150", "Condition")) == (GAP, [])

    await north.node.patient_erasure.forget("names", north.chart("150"), [f"{north.system}|150"])
    await north.node.ehr.admissions.handle_message(clinical("Condition", "150"), "it is too large")

    assert kept_for(north, "150") == []
    assert "Condition" not in north.node.ehr.inbox.discarded.types_of([f"{north.system}|150"])


@in_region
async def test_a_report_that_was_only_a_large_file_stays_a_gap_until_its_content_comes(north):
    start_feed(north)
    await admit(north, "150")
    as_value = clinical("Observation", "150")
    header = as_value.partition(b"OBX")[0]
    await north.node.ehr.admissions.handle_message(header + b"OBX|1|ED|||JVBERi", "it is too large")

    for message, seen in ((header, GAP), (as_value, FACT)):
        await send(north, message)
        assert await north.see("150", "Observation") == seen


@pytest.mark.parametrize("lines", ["DVT", "ZVK", "ACC\nDVT"])
def test_an_abbreviation_on_a_line_of_its_own_continues_its_text(lines):
    result = f"OBX|1|TX|X||Findings:\n{lines}\nleft leg||||||F"

    assert segments_of(build("ORU^R01", "150", f"PV1\r{result}\rNTE"))[2:] == [b"PV1", result.encode(), b"NTE"]
