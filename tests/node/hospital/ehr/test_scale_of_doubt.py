"""Crosses each form, flag and notice with each reader of north's chart (docs/rules/ehr.md#the-scale-of-doubt).

Ada has an allergy and a result at north, and no settings name north's forms. ``A`` and ``R`` stand for these records.
"""

from dataclasses import dataclass

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.codec import encode
from caretrace.protocol.emergency import OpenEmergency, SealedWords
from caretrace.protocol.people import ChooseMember, Delegate
from caretrace.protocol.transaction import derived_id
from node.formats.fhir.privacy_choices import ConSegment, choice_in_con_segment
from node.hospital.ehr.identity import discovery, matched_charts
from node.hospital.ehr.statements.model import SharingChoice, Source
from node.hospital.ehr.statements.service import Subject
from node.hospital.people.partial_refusals import _PARTIAL_REFUSALS, PartialRefusal
from node.hospital.people.protections import ProtectionFlag
from node.hospital.records.release.read_messages import KEY_ANSWER, RecordKeyRequest, ReleasedKey
from node.hospital.records.store.derivation_table import iter_chart_versions
from node.ledger.contracts.record_state import require_record
from node.settings.config import EhrSettings
from tests.support.mock_ehr import opt_out
from tests.support.patience import PATIENCE_S
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.two_ehrs import ALLERGY, DIAGNOSIS, ELI, HIV, WORKLIST, Site, in_region

pytestmark = pytest.mark.slow

GAP = "record.in_doubt"
PROTECTING = {"ARV-3 LOC": "protected"}


@pytest.fixture(autouse=True)
def unhurried_readers(monkeypatch):
    for module in (discovery, matched_charts):
        monkeypatch.setattr(module, "READER_WAIT_S", PATIENCE_S)


def pd1(value):
    return f"PD1{'|' * 12}{value}"


def pv2(value):
    return f"PV2{'|' * 22}{value}"


def con(consent_type, status):
    return f"CON|1|{consent_type}{'|' * 9}{status}"


def start(north, **settings):
    usual = {"fhir": north.ehr.base, "searches": (ALLERGY, DIAGNOSIS, "Consent?directives"), "fresh_seconds": 3600}
    north.start(source=EhrSettings(**usual | settings))


async def admit(north, south):
    start(north)
    south.start(discovery_partners=("north",))
    ada = await north.register_with_key("101", "Ada Berg", national="X123", allergy="Penicillin")
    await north.report("A01", "101")
    await south.admit("901", "Ada Berg", national="X123")
    await north.region.settle()
    return ada


async def state(site, said, mrn="101"):
    """A signal is a segment, or the elements in which a Consent differs from a standard opt-out."""
    if isinstance(said, str):
        assert await site.send("A08", site.pid(mrn), said) == "AA"
    else:
        site.ehr.put(opt_out(f"p{mrn}") | said)
        await site.node.ehr.pulls.find_labels([f"{site.system}|{mrn}"])
    await site.region.settle()


async def tasks_of(site, chart=None):
    found = await site.node.ehr.worklist.show_tasks(chart)
    return [(each.kind, each.form, each.step) for each in found.tasks if each.step]


async def codes_asked(site):
    return sorted(each["code"] for each in await site.questions())


@dataclass
class Readers:
    """Each has one ground: south's treatment, an emergency, her consent, her delegation, and north's treatment."""

    north: Site
    records: dict[str, bytes]
    grounds: list[tuple[Actor, str, str, bytes | None]]

    async def row(self):
        return " ".join([await self._reads_of(*each) for each in self.grounds])

    async def _reads_of(self, reader, member, purpose, emergency):
        region = self.north.region
        found = ""
        for letter, record in self.records.items():
            asked = region.chain.do("access.request", RequestAccess(record, purpose, emergency), [reader], member)
            request = encode(RecordKeyRequest(derived_id(asked.id), region.chain.kept.head.height))
            answer = KEY_ANSWER.decode(await region.nodes[member].peers.request("north", "custody.key", request, 60))
            found += letter if isinstance(answer, ReleasedKey) else "-"
        return found


async def readers_of(north, south):
    ada = await admit(north, south)
    await north.add_record(ada.key, "laboratory")
    chain = north.region.chain
    Site(north.region, "east", "2.999.3")
    rescuer, specialist, son, own = map(Actor, ("rescuer", "specialist", "son", "own physician"))
    for physician, member in ((rescuer, "east"), (specialist, "east"), (own, "north")):
        chain.enrol(physician, member)
    chain.register(son, "south")
    assert chain.do("identity.delegate", Delegate(son.key, ("read",), chain.time_s + 86_400), [ada]).code == "ok"
    chain.grant(ada, provision(practitioners=(specialist.key,), purposes=("TREAT",)))
    emergency = OpenEmergency(ada.key, "OVRER", (), (SealedWords(bytes(32), bytes(560)),))
    opened = chain.do("access.emergency", emergency, [rescuer], "east")
    assert opened.code == "ok"
    kept = chain.kept.state
    records = {require_record(kept, each).category: each for each in iter_chart_versions(kept, ada.key)}
    grounds = [
        (ELI, "south", "TREAT", None),
        (rescuer, "east", "ETREAT", derived_id(opened.id)),
        (specialist, "east", "TREAT", None),
        (son, "south", "PATRQT", None),
        (own, "north", "TREAT", None),
    ]
    return Readers(north, {"A": records["allergy"], "R": records["laboratory"]}, grounds)


def titled(title):
    return {"category": [{"text": title}]}


# The columns: a treatment at south, an emergency, a consent, a delegate, north's own staff.
OPEN = "AR AR AR AR AR"
SIGNALS = {
    "flags": {
        "PD1-12 Y": (pd1("Y"), "-- AR AR AR --", pd1("N")),
        "ARV OO": ("ARV|1|A|OO", "-- AR AR AR --", "ARV|1|U|OI"),
        "PD1-12 U": (pd1("U"), "A- AR AR AR AR", pd1("No")),
        "PV2-22": (pv2("Y"), "A- AR AR AR AR", pv2("N")),
        "ARV LOC": ("ARV|1|A|LOC", "A- AR AR AR AR", "ARV|1|D|LOC"),
        "PD1-12 No": (pd1("No"), OPEN, None),
        "ARV NO": ("ARV|1|A|NO", OPEN, None),
    },
    "forms": {
        "a general opt-out": (con("001", "R"), "-- AR AR AR --", con("001", "A")),
        "a refused exchange": (con("HX^Health information exchange^L", "R"), "-- AR AR AR AR", con("HX", "A")),
        "a signed dissent": (con("DS^Dissent from shared care record^L", "A"), "-- AR AR AR AR", con("DS", "A")),
        "a refused F17": (con("F17", "R"), "A- AR AR AR AR", con("F17", "A")),
        "a refused HIV test disclosure": (con("HD^HIV test disclosure^L", "R"), "A- AR AR AR AR", con("HD", "A")),
        "a refused transfusion": (con("BLD^Blood transfusion^L", "R"), OPEN, None),
        "no text reminders": (con("TX^Text reminders opt-out^L", "A"), OPEN, None),
    },
    "Consents": {
        "a general opt-out": ({}, "-- AR AR AR --", {"status": "inactive"}),
        "a refusal with limits": (
            {"provision": {"type": "deny", "securityLabel": [{"code": "PSY"}]}},
            "-- AR AR AR AR",
            {"status": "inactive"},
        ),
        "a refused F17": (
            titled("F17") | {"scope": None, "policyRule": None},
            "A- AR AR AR AR",
            {"status": "inactive"},
        ),
        "no photographs": (titled("Clinical photography"), OPEN, None),
    },
}


@pytest.mark.parametrize("kind", SIGNALS)
@in_region
async def test_each_signal_closes_what_its_step_says_until_it_ends(north, south, kind):
    readers = await readers_of(north, south)
    found = {}
    for name, (signal, _, end) in SIGNALS[kind].items():
        await state(north, signal)
        during = await readers.row()
        if end:
            await state(north, end)
        found[name] = (during, await readers.row() if end else during, await tasks_of(north))

    assert found == {name: (row, OPEN, []) for name, (_, row, _) in SIGNALS[kind].items()}


async def vaccinate(site, flag):
    header = f"MSH|^~\\&|IIS|{site.name}|CT|{site.name}|20261201120000||VXU^V04|{flag[-1]}|P|2.5"
    assert b"MSA|AA" in await site.node.ehr.admissions.handle_message(f"{header}\r{site.pid('101')}\r{flag}".encode())
    await site.region.settle()


@in_region
async def test_a_vaccination_ends_no_protection_and_the_registration_ends_the_vaccinations_flag(north, south):
    readers = await readers_of(north, south)
    await state(north, pd1("Y"))

    await vaccinate(north, pd1("N"))
    assert await readers.row() == "-- AR AR AR --"

    await state(north, pd1("N"))
    await vaccinate(north, pd1("Y"))
    assert (await readers.row(), await codes_asked(north)) == ("A- AR AR AR AR", ["VXU PD1-12 Y"])

    await state(north, pd1("N"))
    assert await readers.row() == OPEN


@in_region
async def test_an_opt_out_at_a_match_pauses_her_chart_and_its_end_opens_it_everywhere(north, south):
    readers = await readers_of(north, south)
    south.put_fact("901", "Latex")

    await state(south, con("001", "R"), "901")
    # South declares no treatment now, so east's stands in for it.
    east = Site(north.region, "east", "2.999.3")
    east.start(discovery_partners=("north", "south"))
    await east.admit("301", "Ada Berg", national="X123")
    assert (await readers.row(), await east.see("301")) == ("-- AR AR AR AR", [GAP])

    await state(south, con("001", "A"), "901")

    assert await readers.row() == OPEN
    assert all("Penicillin" in each for each in (await east.see("301"), await south.see("901"), await north.see("101")))


@pytest.mark.parametrize(
    ("at", "cause", "end"),
    [
        ("north", con("F17", "R"), con("F17", "A")),
        ("south", con("001", "R"), con("001", "A")),
    ],
    ids=["a form", "an opt-out at a match"],
)
@in_region
async def test_a_cause_holds_and_ends_after_she_has_changed_hospital(north, south, at, cause, end):
    ada = await admit(north, south)
    await north.add_record(ada.key, "laboratory")
    chain = north.region.chain
    Site(north.region, "east", "2.999.3")
    records = {
        require_record(chain.kept.state, each).category: each for each in iter_chart_versions(chain.kept.state, ada.key)
    }
    treatment = Readers(north, {"R": records["laboratory"]}, [(ELI, "south", "TREAT", None)])
    site, mrn = (north, "101") if at == "north" else (south, "901")
    await state(site, cause, mrn)

    assert chain.do("identity.choose_member", ChooseMember(None), [ada, service("east")], "east").code == "ok"
    await north.region.settle()
    assert await treatment.row() == "-"

    await state(site, end, mrn)
    assert (await treatment.row(), await tasks_of(north)) == ("R", [])


# A patient without a key: what south's treatment gets, whether an emergency finds her, and the question.
WITHOUT_A_KEY = {
    pd1("Y"): ([], False, None),
    pd1("yes"): ([], False, None),
    "ARV|1|A|ALL": ([], False, None),
    con("001", "R"): ([], False, None),
    pd1("U"): (["Allergy"], True, "PD1-12 U"),
    pv2("Y"): (["Allergy"], True, "PV2-22 Y"),
    "ARV|1|A|PSY": (["Allergy"], True, "ARV-3 PSY"),
    "ARV|1|A|LOC": ([], True, None),
    con("F9^Opt-out^L", "A"): ([GAP], True, "F9"),
    con("CE^Care Everywhere^L", "R"): (["Allergy"], True, "CE"),
    con("PX^Plasma exchange^L", "A"): (["Allergy"], True, None),
}


@in_region
async def test_only_a_stated_opt_out_or_protection_hides_her_from_an_emergency(north, south):
    start(north, consent_forms=PROTECTING)
    asked = {None}
    south.start(discovery_partners=("north",))
    found = {}
    for number, signal in enumerate(WITHOUT_A_KEY, 1):
        mrn, person = str(number), ("Eve Quill", f"{1900 + 7 * number}-01-02", f"N{number}")
        north.put_patient(mrn, *person)
        north.put_fact(mrn, f"Allergy {number}")
        await state(north, signal, mrn)
        await south.admit(mrn, *person)
        seen = [each.removesuffix(f" {number}") for each in await south.see(mrn)]
        in_emergency = await north.region.find_in_emergency(*person[:2])
        (question,) = {*await codes_asked(north)} - asked or {None}
        asked.add(question)
        found[signal] = (seen, (north.chart(mrn) or "none") in in_emergency, question)

    assert found == WITHOUT_A_KEY


async def break_the_glass(south):
    said = [{"name": "reason", "valueCode": "OVRER"}, {"name": "words", "valueString": "found unconscious"}]
    gateway = await south.gateway()
    (found,) = (await gateway.ask("ito", "GET", "/Patient", params={"identifier": f"{south.system}|901"}))["entry"]
    path = f"/Patient/{found['resource']['id']}/$break-the-glass"
    await gateway.ask("ito", "POST", path, 201, json={"resourceType": "Parameters", "parameter": said})


@pytest.mark.parametrize(
    ("signal", "national", "is_read"),
    [("ARV|1|A|LOC", "X123", True), ("ARV|1|A|LOC", "", False), (pd1("Y"), "X123", False)],
    ids=["protected", "protected, and only a possible match", "closed"],
)
@in_region
async def test_an_emergency_on_her_chart_at_south_reads_her_protected_chart_at_north(
    north, south, signal, national, is_read, monkeypatch
):
    start(north, consent_forms=PROTECTING)
    south.start(discovery_partners=("north",))
    north.put_patient("101", "Ada Berg", national=national)
    north.put_fact("101", "Penicillin")
    await state(north, signal)
    await south.admit("901", "Ada Berg", national=national)
    assert (await south.see("901"), north.chart("101")) == ([], None)

    await break_the_glass(south)

    assert (await south.see("901"), bool(north.chart("101"))) == (["Penicillin"] * is_read, is_read)
    assert await south.tasks() == []
    # The match opens nothing for the treatment.
    for record in iter_chart_versions(north.region.chain.kept.state, north.chart("101")) if is_read else ():
        assert await Readers(north, {"A": record}, [(ELI, "south", "TREAT", None)]).row() == "-"


@pytest.mark.parametrize(
    ("before", "after", "seen"),
    [
        ("ARV|1|A|LOC", "", []),
        pytest.param("", "", ["Penicillin"], marks=pytest.mark.long),
        pytest.param("", "ARV|1|A|LOC", ["record.not_released"], marks=pytest.mark.long),
    ],
    ids=["protected", "not protected", "protected after the match"],
)
@in_region
async def test_after_an_emergency_a_treatment_learns_what_it_did_before(north, south, before, after, seen, monkeypatch):
    monkeypatch.setattr(discovery, "READER_WAIT_S", PATIENCE_S)
    monkeypatch.setattr(matched_charts, "READER_WAIT_S", PATIENCE_S)
    start(north, consent_forms=PROTECTING)
    south.start(discovery_partners=("north",))
    north.put_patient("101", "Ada Berg", national="X123")
    north.put_fact("101", "Penicillin")
    await state(north, before)
    await south.admit("901", "Ada Berg", national="X123")
    await south.see("901")
    await state(north, after)
    assert await south.see("901") == seen

    chain, provider = north.region.chain, north.region.provider
    for _ in range(2):
        await break_the_glass(south)
        assert "Penicillin" in await south.see("901")
        chain.time_ms += 5 * 3_600_000
        monkeypatch.setattr(provider, "now_s", lambda: chain.time_s)
        assert [each for each in await south.see("901") if each != "source.copying"] == seen
        await north.region.settle()
        is_treated = south.node.ehr.index.treatments.current(north.chart("101")) is not None
        assert (is_treated, await south.tasks()) == (bool(seen), [])


@in_region
async def test_a_match_that_the_desk_has_confirmed_in_an_emergency_ends_with_it(north, south, monkeypatch):
    start(north, consent_forms=PROTECTING)
    south.start(discovery_partners=("north",))
    north.put_patient("101", "Ada Berg", national="X123")
    north.put_fact("101", "Penicillin")
    await state(north, "ARV|1|A|LOC")
    await south.admit("901", "Ada Berg", national="X123")
    await south.region.settle()
    monkeypatch.setattr(south.node.ehr.index.discovery, "needs_desk", lambda *_: True)

    chain = north.region.chain
    for _ in range(2):
        await break_the_glass(south)
        await south.decide("match", "same")
        await south.region.settle()
        await break_the_glass(south)
        assert "Penicillin" in await south.see("901")
        chain.time_ms += 5 * 3_600_000
        monkeypatch.setattr(north.region.provider, "now_s", lambda: chain.time_s)
        assert [each for each in await south.see("901") if each != "source.copying"] == []
        assert await south.tasks() == []


@in_region
async def test_in_doubt_the_allergy_of_an_admission_arrives_without_its_diagnosis(north, south):
    north.start(source=EhrSettings(mllp="127.0.0.1:1", mllp_store=("ADT",)))
    south.start(discovery_partners=("north",))
    north.put_patient("101", "Ada Berg", national="X123")
    content = ("PV1|1|I", "AL1|1|DA|^Codeine|SV|Anaphylaxis", "DG1|1||B20^HIV disease^I10", con("F17", "R"))
    assert await north.send("A01", north.pid("101"), *content) == "AA"
    await north.region.settle()
    await north.node.conversions.step()
    await south.admit("901", "Ada Berg", national="X123")

    assert ({*await south.see("901")} - {GAP}, await south.see("901", DIAGNOSIS)) == ({"Codeine"}, [GAP])


@in_region
async def test_in_doubt_her_allergies_arrive_without_any_private_topic(north, south):
    await admit(north, south)
    north.put_fact("101", "Asthma", DIAGNOSIS)
    north.put_fact("101", "Abacavir")
    north.put_fact("101", "Sulfonamide", meta=HIV)
    north.put_fact("101", "Latex", meta={"security": [{"code": "N"}]})
    await state(north, con("F17", "R"))
    await north.node.conversions.step()

    allergies = {*await south.see("901")} - {GAP}

    assert allergies == {"Latex", "Penicillin", "Substance not named in this entry"}
    assert await south.see("901", DIAGNOSIS) == [GAP]


@in_region
async def test_one_setting_says_what_forms_and_flags_mean_and_ends_their_questions(north, south):
    ada = await admit(north, south)
    await state(north, "\r".join((pv2("Y"), "ARV|1|A|LOC", con("F17", "R"))))
    tasks = [("refusal", "F17", "in doubt"), ("flag", "PV2-22 Y", "in doubt"), ("flag", "ARV-3 LOC", "in doubt")]
    assert (await tasks_of(north), sorted(await tasks_of(north, ada.key))) == ([], sorted(tasks))
    assert await codes_asked(north) == ["ARV-3 LOC", "F17", "PV2-22 Y"]

    for meaning, policy in (("closed", "closed"), ("protected", "emergency"), ("unrelated", "open")):
        start(north, consent_forms={"F17": "unrelated", "pv2-22": "unrelated", "ARV-3 LOC": meaning})
        assert (await codes_asked(north), north.node.protections.policy_for([f"{north.system}|101"])) == ([], policy)

    assert await south.see("901") == ["Penicillin"]


@in_region
async def test_the_desk_keeps_a_flag_once_and_can_still_end_it_on_her_card(north, south):
    ada = await admit(north, south)
    await state(north, "ARV|1|A|LOC")

    await north.answer("ARV-3 LOC", "desk")
    await north.decide("flag", "done")
    await state(north, "ARV|1|A|LOC")
    assert (await north.tasks(), "Penicillin" in await south.see("901")) == ([], False)

    card = (await north.desk(f"{WORKLIST}?patient={encode_did(ada.key)}"))["tasks"]
    (task,) = (each["task"] for each in card if each["kind"] == "flag")
    await north.desk(WORKLIST, task=task, decision="end", patient=encode_did(ada.key))
    assert await south.see("901") == ["Penicillin"]


@in_region
async def test_the_desk_makes_a_refused_form_an_opt_out_which_its_resend_leaves_alone(north, south):
    await admit(north, south)
    await state(north, con("CE^Care Everywhere^L", "R"))

    await north.answer("CE", "desk")
    await north.decide("refusal", "same")
    await state(north, con("CE^Care Everywhere^L", "R"))

    assert (await north.tasks(), "Penicillin" in await south.see("901")) == ([], False)


@in_region
async def test_stored_tasks_and_flags_become_questions_at_their_step(north, south):
    await admit(north, south)
    mrns = [f"{north.system}|{each}" for each in ("101", "102", "103")]
    forms = {"CON/BLD": ("BLD", "BLOOD TRANSFUSION"), "CON/F17": ("F17", ""), "CON/HIE": ("HIE", "")}
    originals = {
        source: ConSegment(type_code=code, type_text=text, status="R") for source, (code, text) in forms.items()
    }
    stored = [
        PartialRefusal(mrn=mrns[0], source=source, digest="", original=original, is_refusal=True)
        for source, original in originals.items()
    ]
    _PARTIAL_REFUSALS.open(north.node.data_keys).put(mrns[0], stored)
    north.node.protections.set_flags(mrns[1:2], {"PD1-12": True})
    north.node.protections.merge([ProtectionFlag(mrns[2], each, 1, True) for each in ("ARV LOC", "PV2-22")])

    start(north)
    await north.region.settle()

    steps = {each["code"]: [*each["now"]] for each in await north.questions()}
    assert steps == {"BLD": ["nothing"], "F17": ["in doubt"], "HIE": ["paused"]} | {
        name: ["protected"] for name in ("ARV-3 LOC", "PV2-22 Y")
    }
    assert await tasks_of(north) == []
    assert [north.node.protections.policy_for([each]) for each in mrns[1:]] == ["closed", "emergency"]


@in_region
async def test_another_organisations_form_in_a_file_has_its_step_until_the_setting_names_it(north, south):
    await admit(north, south)
    refusal = SharingChoice(choice_in_con_segment(ConSegment(type_code="F17", status="R")))
    subject = Subject([f"{north.system}|101"])
    await north.node.ehr.statements.take(Source("file", is_foreign=True), subject, [refusal])
    assert await tasks_of(north) == [("file_refusal", "F17", "in doubt")]
    assert "Penicillin" in await south.see("901")

    start(north, consent_forms={"F17": "unrelated"})

    assert (await north.tasks(), await south.see("901")) == ([], ["Penicillin"])
