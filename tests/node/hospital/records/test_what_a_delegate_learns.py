"""Crosses each kind of person who acts for a patient with each way in which a record can show.

North has the records. The relative is registered at south, and east has one more record, so both are third hospitals.
``test_what_a_reader_learns.py`` has the same for clinicians.
"""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

from caretrace.keys.did import encode_did
from caretrace.protocol.access import RequestAccess
from caretrace.protocol.consent import EndExclusion, Exclude, Grant, Period
from caretrace.protocol.ids import IdKind
from caretrace.protocol.people import AppointGuardian, Delegate
from caretrace.protocol.record import HoldRecord, RequestErasure
from caretrace.protocol.transaction import derived_id
from node.formats.analysis.identity_keys import NO_IDENTITY_KEYS
from node.hospital.member.custodian import PeerUnreachableError, ReleaseRefusedError, UnknownServiceError
from node.hospital.records.ingest.planner import IngestItem
from node.hospital.records.ingest.request import IMPORT, IngestEntry, IngestOptions
from node.hospital.records.ingest.service import IngestService
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.records.release.policy_factory import ReleasePolicyFactory
from node.hospital.records.release.read_messages import RecordKeyRequest
from node.hospital.records.search.withheld_messages import WithheldRequest
from node.hospital.records.store.derivation_table import iter_chart_versions
from tests.support.api_server import services_of
from tests.support.clinical_files import hl7_message
from tests.support.fixtures.guardian_limits_fixtures import DAD, Family
from tests.support.fixtures.unclaimed_charts_api_fixtures import PIA
from tests.support.hospitals import content_of
from tests.support.provisions import provision
from tests.support.signing_clients import By, letting_people_in
from tests.support.small_ledger import Actor, service

PICTURE = b"\x89PNG\r\n\x1a\n" + bytes(64)
MARCH = Period(2026_03_01, 2026_03_31)
SCOPES = ("read", "consent")


def segment(name, **fields):
    numbered = {int(key[1:]): value for key, value in fields.items()}
    return "|".join((name, *(numbered.get(each, "") for each in range(1, max(numbered) + 1))))


def require_ok(outcome):
    assert outcome.code == "ok", outcome
    return derived_id(outcome.id)


class Case(Family):
    """``child`` is the patient's chart, also an adult's. Dad acts for her."""

    def do(self, name, call, signer=PIA):
        return require_ok(self.chain.do(name, call, [signer], "south" if signer is DAD else "north"))

    def with_adult(self):
        self.child = PIA.key
        self.chain.register(DAD, "south")

    def delegate(self):
        self.do("identity.delegate", Delegate(DAD.key, SCOPES, self.chain.time_s + 86_400))

    def appoint(self):
        appointment = AppointGuardian(PIA.key, DAD.key, SCOPES, self.chain.time_s + 86_400)
        require_ok(self.chain.do("identity.appoint_guardian", appointment, [service("south"), service("north")]))

    async def hide(self, **actors):
        """She hides psychiatry and March."""
        topic = (await self.north.label_tags.for_rule(PIA.key, "PSY")).tag
        rules = (provision("deny", tags=(topic,), **actors), provision("deny", days=MARCH, **actors))
        return [self.do("consent.exclude", Exclude(each, False)) for each in rules]

    async def file(self, content, *labels, category="document", day=2026_05_04):
        about = RecordMetadata(patient=self.child, categories=(category,), sensitivities=labels, days=(day, day))
        entry = IngestEntry(IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about), IMPORT)
        ingest = IngestService(self.north.ingest_components)
        return (await ingest.ingest_stream(content_of(content), entry, IngestOptions(), once=False)).deposited.record

    async def send(self, kind, *segments, hour, converts=True):
        """Return a message, and the newest of its facts."""
        content = hl7_message(kind, *segments, sent=f"20260504{hour}0000", person="004712")
        about = RecordMetadata(patient=self.child, categories=())
        item = IngestItem(content=content, resource=None, facts=NO_IDENTITY_KEYS, about=about, is_unclassified=True)
        (made,) = await IngestService(self.north.ingest_components).ingest([IngestEntry(item, IMPORT, converts=True)])
        if converts:
            await self.north.conversions.step()
        versions = iter_chart_versions(self.chain.kept.state, self.child)
        return made.deposited.record, next(filter(self.north.held_records.derivations.name_of, versions))

    async def fill_chart(self):
        self.east = self.start("east")
        self.do(
            "consent.grant",
            Grant(provision(members=("east",), actions=("correct",), purposes=("TREAT",)), None, self.child),
            DAD,
        )
        at_east = RecordMetadata(patient=self.child, categories=("procedure",), days=(2026_05_04, 2026_05_04))
        self.records = {
            "at_east": (await self.east.uploads.upload(content_of(b"A cast."), at_east)).record,
            "x_ray": await self.file(b"Wrist: no fracture.", category="imaging"),
            "march": await self.file(b"A clinic note.", day=2026_03_05),
            "topic": await self.file(b"A second note.", "PSY"),
            "genetics": await self.file(b"A panel.", category="genetics"),
            "nopat": await self.file(b"A third note.", "NOPAT"),
            "adol": await self.file(b"A fourth note.", "ADOL"),
            "scan": await self.file(PICTURE),
        }
        _, self.records["bare_code"] = await self.send("ADT^A08", "DG1|1||240589008^^SCT||20260504", hour=10)
        result = ("OBR|1||L77|K^Potassium|||202605040900", "OBX|1|NM|K^Potassium||4.1|mmol/L|||||F")
        self.records["message"], self.records["its_fact"] = await self.send("ORU^R01", *result, hour=11)
        stay = {"f1": "1", "f2": "I", "f19": "V7"}
        await self.send("ADT^A01", segment("PV1", f10="PSY", f44="202605041200", **stay), hour=12)
        letter = (segment("PV1", **stay), "TXA|1|PN|TX|202605041300||||||||D1|||||AU", "OBX|1|TX|||Calmer now.")
        self.records["stay_message"], self.records["stay_letter"] = await self.send("MDM^T02", *letter, hour=13)
        self.records["unconverted"], _ = await self.send("ADT^A08", "DG1|1||^Asthma||20260504", hour=14, converts=False)

    async def refusal(self, record):
        permit = self.do("access.request", RequestAccess(record, "FAMRQT"), DAD)
        holder = self.east if record == self.records["at_east"] else self.north
        try:
            await holder.key_release.key("south", RecordKeyRequest(permit, 0))
        except ReleaseRefusedError as error:
            return error.code
        return ""

    def named_in(self, text):
        return {name for name, record in self.records.items() if IdKind.RECORD.id(record) in text}

    async def learn(self, at):
        """Return the records that each output names, the gaps of the list, and whether the trail has its proof."""
        did = encode_did(self.child)
        async with letting_people_in(services_of(self.nodes[at], self.chain), self.folder / "people.sock") as client:

            async def get(path, **query):
                return await client.get(path, params=query, auth=By(DAD))

            page = (await get("/v1/records", patient=did)).json()
            export = (await get("/v1/records", patient=did, for_reader=encode_did(DAD.key))).json()
            kinds = (await get("/v1/records", patient=did, overview="counts")).json()["kinds"]
            overviews = [await get("/v1/records", patient=did, overview=each["category"]) for each in kinds]
            shown = {name: await get(f"/v1/records/{IdKind.RECORD.id(each)}") for name, each in self.records.items()}
            return {
                "list": self.named_in(str([each["record"] for each in page["records"]])),
                "overview": self.named_in("".join(each.text for each in overviews)),
                "export": self.named_in(str([each["record"] for each in export["records"]])),
                "trail": self.named_in((await get(f"/v1/audit/patients/{did}", limit=200)).text),
                "one record": {name for name, each in shown.items() if each.is_success},
                "gaps": [(each["member"], each["cause"]) for each in page.get("incomplete", ()) if not each["types"]],
                "proof": (await get(f"/v1/audit/patients/{did}/proof")).is_success,
            }


@pytest.fixture
def case(tmp_path: Path, monkeypatch) -> Iterator[Case]:
    for wait in ("REREAD_S", "CONVERSION_WAIT_S"):  # One message is never converted.
        monkeypatch.setattr(f"node.hospital.ehr.gaps.{wait}", 0)
    monkeypatch.setattr("node.servers.api.signatures._Verifier.max_clock_skew", timedelta(minutes=5))
    made = Case(tmp_path)
    yield made
    made.chain.close()


# --- The readers ------------------------------------------------------------------------------------------------------


async def delegate(case):
    case.with_adult()
    case.delegate()


async def excluded(case):
    await delegate(case)
    await case.hide(practitioners=(DAD.key,))


async def of_child(case):
    await case.with_child(6)


async def of_teenager(case):
    await case.with_child(15)


async def of_adult(case):
    case.with_adult()
    case.appoint()


async def later(case):
    """She has hidden things from everybody, and then got a guardian."""
    case.with_adult()
    exclusions = await case.hide()
    case.appoint()
    return exclusions


# ".": he reads it. "hidden": no output names it. "raw": the lists for reading omit it.
# "gap": it is listed, and its read says why.
TABLE = """
record        delegate excluded of_child of_teenager of_adult later
at_east       .        .        .        .           .        .
x_ray         .        .        .        .           .        .
its_fact      .        .        .        .           .        .
march         .        hidden   .        .           .        hidden
topic         .        hidden   .        hidden      .        hidden
stay_letter   .        hidden   .        hidden      .        hidden
genetics      .        .        .        hidden      .        .
scan          .        hidden   .        hidden      .        hidden
bare_code     .        hidden   .        hidden      .        hidden
nopat         .        .        hidden   hidden      hidden   hidden
adol          .        .        hidden   hidden      hidden   hidden
message       raw      raw      raw      raw         raw      raw
stay_message  raw      hidden   raw      hidden      raw      hidden
unconverted   gap      gap      gap      gap         gap      gap
"""
(_, *READERS), *ROWS = (line.split() for line in TABLE.splitlines() if line)
REFUSALS = {".": "", "hidden": "consent.denied", "raw": "record.raw_message", "gap": "record.not_converted"}


def column(reader):
    return {name: cells[READERS.index(reader.__name__)] for name, *cells in ROWS}


def outputs(cells, *, gaps=()):
    known = {name for name, cell in cells.items() if cell != "hidden"}
    listed = {name for name in known if cells[name] != "raw"}
    lists = dict.fromkeys(("overview", "export"), listed) | dict.fromkeys(("list", "trail", "one record"), known)
    return lists | {"gaps": [*gaps], "proof": known == cells.keys()}


def wrong_cells(learned, expected):
    differing = (way for way in expected if learned[way] != expected[way])
    return {way: learned[way] ^ expected[way] if isinstance(learned[way], set) else learned[way] for way in differing}


@pytest.mark.parametrize("reader", [delegate, excluded, of_child, of_teenager, of_adult, later])
async def test_each_output_has_just_the_records_that_are_open_to_the_reader(case, reader):
    await reader(case)
    await case.fill_chart()
    cells = column(reader)

    for at in ("north", "south", "east"):
        assert wrong_cells(await case.learn(at), outputs(cells)) == {}, at
    refusals = {name: await case.refusal(record) for name, record in case.records.items()}
    assert refusals == {name: REFUSALS[cell] for name, cell in cells.items()}

    del case.nodes["north"]
    if reader is delegate:
        # Nothing can be hidden from her, so the ledger's list stands.
        stopped = outputs(dict.fromkeys(cells, "."))
    else:
        stopped = outputs(dict.fromkeys(cells, "hidden") | {"at_east": "."}, gaps=[("north", "unreachable")])
    for at in ("south", "east"):
        case.nodes[at].record_search.delegates._answers.clear()
        assert wrong_cells(await case.learn(at), stopped) == {}, at


async def test_a_later_guardian_reads_what_she_has_hidden_once_he_has_ended_her_exclusions(case):
    exclusions = await later(case)
    await case.fill_chart()

    for each in exclusions:
        case.do("consent.end_exclusion", EndExclusion(each), DAD)

    assert wrong_cells(await case.learn("south"), outputs(column(of_adult))) == {}
    assert await case.refusal(case.records["topic"]) == ""


async def by_another_guardian(case):
    await case.with_child(6)
    case.do("consent.exclude", Exclude(provision("deny", days=MARCH), False, case.child), DAD)
    renewal = AppointGuardian(case.child, DAD.key, SCOPES, case.chain.time_s + 4000 * 86_400)
    require_ok(case.chain.do("identity.appoint_guardian", renewal, [service("north")]))


async def only_about_research(case):
    case.with_adult()
    case.do("consent.exclude", Exclude(provision("deny", purposes=("HRESCH",)), False))
    case.appoint()


async def except_him(case):
    case.with_adult()
    rule = provision("deny", days=MARCH, provisions=(provision(practitioners=(DAD.key,)),))
    case.do("consent.exclude", Exclude(rule, False))
    case.appoint()


async def after_the_appointment(case):
    """Her program then adds an exclusion that names him, and she may end that."""
    await of_adult(case)
    await case.hide()


@pytest.mark.parametrize("exclude", [by_another_guardian, only_about_research, except_him, after_the_appointment])
async def test_other_exclusions_of_everybody_do_not_bind_a_guardian(case, exclude):
    await exclude(case)
    record = await case.file(b"A clinic note.", day=2026_03_05)

    assert (await case.reads(record), await case.listed()) == (True, {record})


async def test_a_hidden_record_stays_out_of_the_trail_after_its_erasure(case):
    await excluded(case)
    case.records = {"march": await case.file(b"A clinic note.", day=2026_03_05), "may": await case.file(b"Another.")}
    for record in case.records.values():
        case.do("record.request_erasure", RequestErasure(record))
    await case.north.erasures.step()

    assert (await case.learn("south"))["trail"] == {"may"}


async def test_the_holder_of_a_copy_answers_while_the_custodian_is_stopped(case):
    await excluded(case)
    case.do("consent.grant", Grant(provision(members=("south",), actions=("read", "share"), purposes=("TREAT",)), None))
    case.records = {"march": await case.file(b"A clinic note.", day=2026_03_05), "may": await case.file(b"Another.")}
    for record in case.records.values():
        require_ok(case.chain.do("record.hold", HoldRecord(record), [service("south")], "south"))
        await case.south.record_copies.fetch(record)
    del case.nodes["north"]

    learned = await case.learn("south")

    assert (learned["list"], learned["trail"]) == ({"may"}, {"may"})


async def test_only_the_hospitals_of_the_delegate_and_of_the_chart_are_told(case):
    await excluded(case)
    march = await case.file(b"A clinic note.", day=2026_03_05)
    request = WithheldRequest(PIA.key, DAD.key, 0, "delegate")

    told = [await case.north.record_search.withheld.answer(peer, request) for peer in ("south", "east")]

    assert [each and each.records for each in told] == [((march, "excluded"),), None]


async def test_lists_and_a_trail_load_one_policy_for_like_records_and_none_if_nothing_can_be_hidden(case, monkeypatch):
    await delegate(case)
    case.records = {
        f"result {each}": await case.add({"resourceType": "Observation", "id": str(each)}) for each in range(6)
    }
    loaded = []
    load = ReleasePolicyFactory._of_record
    monkeypatch.setattr(ReleasePolicyFactory, "_of_record", lambda *given: loaded.append(given[-2]) or load(*given))
    await case.ask(f"/v1/audit/patients/{encode_did(PIA.key)}")
    assert loaded == []

    case.do("consent.exclude", Exclude(provision("deny", practitioners=(DAD.key,), categories=("imaging",)), False))

    assert ((await case.learn("south"))["trail"], len(loaded)) == (case.records.keys(), 1)


async def test_a_list_waits_only_once_for_a_custodian_that_hangs_while_blocks_arrive(case, monkeypatch):
    await delegate(case)
    record = await case.file(b"A clinic note.")
    send = case.south.peers.request
    waits = []

    async def hanging(member, name, *more):
        if name != "custody.withheld":
            return await send(member, name, *more)
        waits.append(member)
        case.chain.register(Actor(f"newcomer {len(waits)}"))
        raise PeerUnreachableError("no answer within 5 s")

    monkeypatch.setattr(case.south.peers, "request", hanging)
    async with letting_people_in(services_of(case.south, case.chain), case.folder / "people.sock") as client:
        query = {"patient": encode_did(PIA.key), "overview": "document"}
        overview = await client.get("/v1/records", params=query, auth=By(DAD))

    assert (IdKind.RECORD.id(record) in overview.text, waits) == (True, ["north"])


@pytest.mark.parametrize("reader", [excluded, of_teenager, later])
async def test_the_requests_of_the_previous_release_name_what_is_hidden(case, reader, monkeypatch):
    """North lacks today's request, so south asks it, and it answers, the old way."""
    await reader(case)
    await case.fill_chart()
    send = case.south.peers.request

    async def without_todays_request(member, name, *more):
        if name == "custody.withheld":
            raise UnknownServiceError(name)
        return await send(member, name, *more)

    monkeypatch.setattr(case.south.peers, "request", without_todays_request)
    hidden = {name for name, cell in column(reader).items() if cell == "hidden"}

    learned = await case.learn("south")

    assert hidden.isdisjoint(learned["list"] | learned["trail"] | learned["one record"])
    assert learned["list"] >= outputs(column(reader))["export"]
