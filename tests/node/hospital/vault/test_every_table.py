"""North has a row in each declared table. Damage, a merger, forgetting and a restore do what the table declares."""

import re
import shutil
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace
from datetime import date

import msgspec
import pytest
import trio
from msgspec import inspect

from caretrace.keys.encryption import SealError
from caretrace.operations.product import PublishedRecall
from caretrace.protocol.codec import encode
from caretrace.protocol.signatures import sign
from caretrace.protocol.versions import RELEASED
from node.formats.fhir.patient_matching import Demographics
from node.hospital.access_log.entries import Access, Line
from node.hospital.backup.backups import restore_home
from node.hospital.ehr.hl7.inbox_store import InboxEntry, InboxStore
from node.hospital.mail.mailer import BlockScanProgress, MailStore, NotificationAddress, Subscriber
from node.hospital.member.patient_worker import PersistentPatientWorker
from node.hospital.people import demographics_store
from node.hospital.people.key_backups import WrappedKeyBackup, WrappedKeyBackupList
from node.hospital.people.linked_charts import ChartLink
from node.hospital.people.mpi_store import MpiStore
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.records.ingest.uploads import RecordMetadata
from node.hospital.supply_chain.labels import PackLabel
from node.hospital.supply_chain.recipient_store import GivenItem
from node.hospital.vault.data_keys import DataKeyStore
from node.hospital.vault.errors import DataKeyDamagedError, RowDamagedError
from node.hospital.vault.rows import row_kind
from node.hospital.vault.table_rules import BY_MRN, BY_PATIENT, BY_RECORD, ONLY, SINGLE, Drop, Import, Keep, Merge, With
from node.hospital.vault.tables import DECLARED, MARK, TypedDeclaration, ValueFamily
from node.ledger.contracts.entries import RECORDS
from node.settings.config import Config, EhrSettings
from tests.support.backup_home import ignored
from tests.support.hospitals import PIA, content_of
from tests.support.live_node import MemberNode
from tests.support.merging_hospitals import Merger
from tests.support.product_ledger import GTIN
from tests.support.small_ledger import Actor
from tests.support.source_tree import ROOT, python_files
from tests.support.store_damage import damage_row

SYSTEM = "urn:north"
MRN = f"{SYSTEM}|4711"
PERSON = Demographics("Pia", "Vergessen", "2026-01-02", national_id="X123456")
OTHER = Actor("the chart that had Pia's MRN")
CAUSE = ChangeAttribution(1, "desk", "")
ANY_ID = bytes(range(32))


class FullHospital(Merger):
    """To fill a new table, use its feature in ``use_features``, or name a row in ``examples``.

    A table with a usual key needs neither, if any value of its type will do.
    """

    async def use_features(self):
        north = self.north
        chain = self.chain
        chain.register(OTHER)
        about = RecordMetadata(patient=PIA.key, categories=("laboratory",), days=(2026_11_03, 2026_11_03))
        self.moved = (await north.uploads.upload(content_of(b"moved"), replace(about, patient=OTHER.key))).record
        await north.uploads.upload(content_of(b"corrected"), replace(about, amends=self.record))
        await north.part_links.add(PIA.key, {(self.record, each.to_bytes(32)) for each in range(1, 2000)})
        north.data_keys.label_key(PIA.key, ANY_ID)
        await north.chart_holds.freeze(PIA.key, CAUSE)
        await north.chart_holds.step()
        north.supply_chain.recipients.add(
            GivenItem(gtin=GTIN, lot="A-17", serial="0042", patient=PIA.key, is_implant=True)
        )
        north.supply_chain.local_recalls.enter(PublishedRecall(gtin=GTIN, lots=["A-17"], level=1, reference="17"), b"")
        north.supply_chain.suspect_reports.record(PackLabel(GTIN, "A-17", "9999"), "unknown")
        InboxStore(north.data_keys).add(example_of(InboxEntry, mrns=(MRN,)), f"PID|||4711||{PERSON.family}".encode())
        await self._identify_pia()
        await self._give_pia_an_account()
        chain.is_holding = True
        await north.uploads.upload(content_of(b"unregistered"), about)
        chain.held.clear()
        chain.is_holding = False
        self._write_rare_key_rows()

    async def _identify_pia(self):
        north = self.north
        for chart in (OTHER, PIA):
            await north.mrn_index.link(chart.key, [MRN], CAUSE)
        await north.patient_erasure.record_registration(OTHER.key, MRN)
        await north.mrn_index.find_patient(mrn=MRN)
        names = north.patient_search.names
        names.import_all([(MRN, PERSON)])
        config = Config(name="north", listen=(), patient_number_system=SYSTEM)
        index = MpiStore(north.context, config, north.data_keys, north.mrn_index, names, north.registrar)
        for person in (PERSON, Demographics("Paul", "Klee", "1975-05-06")):
            index.apply(index.report_of(MRN, person.resource()))
        relations = north.release_policies.relation_store
        relations.add_source(PIA.key, OTHER.key)
        relations.set_link(self.chain.kept.state, PIA.key, ChartLink(chart=OTHER.key, grade="possible", is_review=True))
        await north.protections.learn([MRN], {"VIP": True})
        await north.patient_erasure.record_objection([MRN], "desk", is_withdrawn=False)
        await north.patient_erasure.forget("log", b"", [f"{SYSTEM}|1"])
        await north.patient_erasure.step()

    async def _give_pia_an_account(self):
        north = self.north
        now_ms = self.chain.time_ms
        box = WrappedKeyBackup(place=ANY_ID, key=PIA.key, kind="sheet", made_s=0, site="", credential=b"", sealed=b"k")
        boxes = encode(WrappedKeyBackupList(self.chain.genesis.chain_id, PIA.key, 1, 0, "south", (box,)))
        signature = sign(PIA.seed, b"CARETRACE/key-boxes/1" + boxes)
        north.key_backups._addresses["south"] = "https://south.example"
        await north.key_backups.change(PIA.key, encode((boxes, PIA.key, signature)))
        await north.key_backups.step()
        address = example_of(NotificationAddress, key=PIA.key, asked_ms=now_ms)
        mail = MailStore(self.old.mail_file, north.custodian, north.store)
        mail.keep(PIA.key, Subscriber(address), [], BlockScanProgress(0), now_ms)
        north.access_log.ingest([Access(MRN, example_of(Line, time_ms=now_ms, act="read", outcome="ok"))], now_ms)

    def _write_rare_key_rows(self):
        keys = self.north.data_keys
        entry = RECORDS.get(self.chain.kept.state, self.moved)
        location = keys.locate(self.moved, entry.pointer, entry.commitment)
        keys.keep(self.moved, msgspec.structs.replace(keys.get(self.moved), copy=location))
        keys.patients_with_copies.update([OTHER.key])
        keys.begin_erasure(ANY_ID)
        keys.store.change({f"{self.record.hex()}.pending": keys.store.get(self.record.hex())})

    def examples(self):
        """By table: a key, and the fields that its value must have."""
        return {
            "answered": (ANY_ID, {}),
            "consenting ": ("1950-01-01 otto bleibt", {}),
            "conversion of ": (self.record, {"facts": {"a fact"}}),
            "copydue": (bytes(8), {}),
            "cutoff": (ANY_ID, {}),
            "deleted at the source: ": ("Observation/1", {}),
            "denied topics ": (self.record, {}),
            "doubts about ": (RECORDS.get(self.chain.kept.state, self.record).commitment, {}),
            "export times of ": ("Patient/1", {}),
            "index": (PIA.key, {}),
            "login": (ANY_ID, {}),
            "loginclue": (ANY_ID, {}),
            "marked": (b"vault", {}),
            "medicine at the source: ": ("Medication/1", {}),
            "move of ": (self.moved, {"result": self.record}),
            "new id of ": (ANY_ID, {}),
            "number at the source of ": ("Patient/1", {}),
            "otherstaff": (ANY_ID, {}),
            "outage": (ANY_ID, {}),
            "outagestaff": (ANY_ID, {}),
            "patients with lost MRNs": (ONLY, {"patients": (ANY_ID,)}),
            "position of ": (b"a queue", {}),
            "recallnotes": (PIA.key, {}),
            "record called ": (b"an id", {}),
            "refusedopening": (ANY_ID, {}),
            "resource ": (PIA.key + b"Observation/1", {}),
            "source ": (PIA.key + b"Observation/1", {}),
            "statements about ": (self.north.data_keys.digest("a fact"), {"name": "a fact"}),
            "value ": ("4711", {}),
            "visits": (b"a hash", {}),
            "withdrawn by the correction of ": (self.record, {}),
        }

    async def fill(self):
        self.north.data_keys.digest("")  # Tombstones need the key of the hashes.
        await trio.to_thread.run_sync(self.back_up)
        await self.use_features()
        usual = {BY_PATIENT: PIA.key, BY_MRN: MRN, BY_RECORD: self.record, SINGLE: ONLY}
        for name in DECLARED.keys() - self.rows(self.north).keys():
            table = DECLARED[name]
            key, fields = self.examples().get(name, (usual.get(table.key), {}))
            if key is not None:
                table.open(self.north.data_keys).put(key, example_of(table.value, **fields))
        assert self.rows(self.north).keys() ^ DECLARED.keys() == set(), "each table is declared, and filled"

    def rows(self, node):
        """By table, the plain content of each key."""
        found = {}
        for table, key, _, content in self.stored(node.data_keys):
            found.setdefault(table, {})[key] = content
        return found

    def stored(self, data_keys):
        """Yield table, key, name in the store, and content of each row."""
        values = {data_keys._known(name): name for name in self.value_names}
        for row, content in data_keys.store.rows(strict=True):
            if name := values.get(row):
                families = (each.name for each in DECLARED.values() if isinstance(each, ValueFamily))
                family = max((each for each in families if name.startswith(each.encode())), key=len, default=name)
                yield family, name[len(family) :], row, data_keys.get_value(name)
                continue
            key = bytes.fromhex(row.partition("-")[2]) or row.encode()
            plain = content
            with suppress(SealError):
                plain = data_keys._cipher.decrypt(content, key)
            yield row_kind(row), key, row, plain

    def restore(self, backup):
        peers = self.north.peers.nodes
        self.north.access_log.close()
        self.north.store.close()
        shutil.rmtree(self.old.path)
        restore_home(self.backups, backup, [self.identity], self.old, ignored)
        self.north = peers["north"] = MemberNode("north", self.old.path, self.chain)
        self.north.peers.nodes = peers

    def wire_east(self):
        """Start east again, with an EHR that has other MRNs than north's."""
        self.east.close()
        return self.east.restarted(
            patient_number_system="urn:east",
            register_without_key=True,
            source=EhrSettings(fhir="http://127.0.0.1:27400/fhir"),
        )


def example_of(kind, **fields):
    """Return some value of a type. A struct gets these ``fields``."""
    return MARK if kind is bytes else _example(inspect.type_info(kind), fields)


def _example(kind, fields=None):
    match kind:
        case inspect.StructType() | inspect.NamedTupleType():
            required = {each.name: _example(each.type) for each in kind.fields if each.required}
            return kind.cls(**required | (fields or {}))
        case inspect.CollectionType():
            return [_example(kind.item_type, fields)]
        case inspect.TupleType():
            return tuple(map(_example, kind.item_types))
        case inspect.DictType():
            return {_example(kind.key_type): _example(kind.value_type, fields)}
        case inspect.UnionType():
            return _example(kind.types[0])
        case inspect.LiteralType():
            return kind.values[0]
    return {inspect.BytesType: PIA.key, inspect.StrType: "text", inspect.BoolType: True}.get(type(kind), 1)


def tables_with(event, rule):
    return {name for name, table in DECLARED.items() if isinstance(getattr(table, event), rule)}


@pytest.fixture
def town(tmp_path, monkeypatch):
    # The store cannot list named values, so the test notes their names.
    names = set()
    put = DataKeyStore.put_value
    monkeypatch.setattr(DataKeyStore, "put_value", lambda own, name, value: names.add(name) or put(own, name, value))
    monkeypatch.setattr(demographics_store, "_FIRST_BIRTH", date(2026, 1, 1))
    made = FullHospital(tmp_path, RELEASED)
    made.value_names = names
    yield made
    made.chain.close()


@pytest.mark.slow
async def test_a_damaged_row_fails_or_is_reported_and_counts_as_missing(town, caplog):
    await town.fill()
    keys = town.north.data_keys

    for name, key, row, _ in [*town.stored(keys)]:
        table = DECLARED[name]
        damage_row(keys.store.place, row)
        caplog.clear()
        if not isinstance(table, TypedDeclaration):
            with pytest.raises(RowDamagedError):
                keys.store.get(row)
        elif table.on_damage == "fail":
            with pytest.raises((RowDamagedError, DataKeyDamagedError)):
                table.open(keys).get(key)
        else:
            assert table.open(keys).get(key) is None
            assert f"table {name.strip()} is damaged" in caplog.text


@pytest.mark.smoke
async def test_a_successor_gets_the_rows_of_each_table_that_is_not_dropped_or_rebuilt(town):
    await town.fill()
    before = town.rows(town.north)
    await trio.to_thread.run_sync(town.back_up)
    town.vote()
    await trio.to_thread.run_sync(town.adopt)
    east = town.wire_east()

    assert await east.adoptions.import_backups()

    after = town.rows(east)
    workers = [each for each in east.workers if isinstance(each, PersistentPatientWorker)]
    queued = {each.stored_as.decode() for each in workers if PIA.key in each.pending}
    # These two become rows of "adoptedcopies" and "messages not stored for".
    assert tables_with("at_merger", Merge | Import | With) - after.keys() - queued == {"sourced", "inbox"}
    for name in tables_with("at_merger", Merge):
        assert [*after[name].values()] == [*before[name].values()], name
    for name in tables_with("at_merger", Drop):
        assert not before[name].items() & after.get(name, {}).items(), name
    (task,) = east.ehr.index.store.entries_with_tasks()
    assert (task.chart, task.state.hold.person.family) == (PIA.key, "Klee")
    assert east.ehr.index.store.is_held(PIA.key)
    await east.ehr.index.confirm_person(task.mrn, task.state.hold.person)
    assert not east.ehr.index.store.is_held(PIA.key)


@pytest.mark.smoke
async def test_forgetting_empties_the_tables_that_say_so_and_leaves_her_name_in_none(town):
    await town.fill()
    before = town.rows(town.north)

    await town.north.patient_erasure.forget("names", PIA.key, [MRN])

    after = town.rows(town.north)
    # The gaps of discarded messages go only if the patient has no chart. Answered requests lose their responses.
    assert after.keys() ^ tables_with("at_forget", Keep) == {"answered", "messages not stored for "}
    assert [name for name in after if before[name].keys() - after[name].keys()] == []
    for trait in (PERSON.family, PERSON.birth_date, PERSON.national_id, "Klee"):
        assert trait in str(before)
        assert trait.lower() not in str(after).lower()


@pytest.mark.slow
async def test_a_restore_has_each_row_of_its_backup(town):
    await town.fill()
    before = town.rows(town.north)
    await trio.to_thread.run_sync(town.back_up)

    town.restore(town.backups.newest())

    assert town.rows(town.north) == before


@pytest.mark.slow
async def test_the_other_members_bring_back_the_tables_that_say_so(town):
    await town.fill()
    town.restore(town.backups.newest())
    north = town.north
    from_peers = {name for name, table in DECLARED.items() if table.after_restore == "peers"}
    assert from_peers.isdisjoint(town.rows(north))

    for worker in (north.patient_erasure.exchange, north.patient_erasure, north.chart_holds, north.key_backups):
        await worker.step()

    assert from_peers - town.rows(north).keys() == set()


@pytest.mark.slow
def test_a_node_loads_each_module_that_declares_a_table():
    declaring = [path for path in python_files("node") if re.search(r"at_merger=|\bstored_as =", path.read_text())]
    program = "import node.runtime.wiring, sys; print(*sys.modules)"

    loaded = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True, text=True)

    assert {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in declaring} <= {*loaded.stdout.split()}
