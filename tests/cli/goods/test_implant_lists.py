"""Who is named for an implant, who sees it, and what its corrections leave behind."""

import json
import re

import pytest

from caretrace.protocol.consent import Exclude, Period
from node.hospital.access_log.store import AccessLogStorageError
from node.hospital.member.custodian import PeerUnreachableError
from node.hospital.records.ingest.uploads import RecordMetadata
from tests.support.fixtures.implant_fixtures import (
    ANA,
    DORA,
    PAULA,
    RITA,
    ROSA,
    RUTH,
    TOM,
    Theatre,
    did,
    in_the_theatre,
)
from tests.support.hospitals import content_of
from tests.support.product_ledger import GTIN
from tests.support.provisions import provision
from tests.support.small_ledger import Actor
from tests.support.story import DAY_S

pytestmark = pytest.mark.slow

TRACKING = {"members": ("north",), "actions": ("share",), "purposes": ("PATSFTY",)}
RECALL = f"recall --gtin {GTIN} --lot H1 --class 1 --yes"


def exclude(theatre: Theatre, **criteria) -> None:
    assert theatre.chain.do("consent.exclude", Exclude(provision("deny", **criteria), False), [ROSA]).code == "ok"


def revoke(theatre: Theatre, **criteria) -> None:
    theatre.chain.revoke(ROSA, theatre.chain.grant(ROSA, provision(**TRACKING | criteria)))


def revoke_and_grant_again(theatre: Theatre) -> None:
    revoke(theatre)
    theatre.chain.grant(ROSA, provision(**TRACKING))


def let_a_consent_run_out(theatre: Theatre) -> None:
    theatre.chain.grant(ROSA, provision(**TRACKING, period=Period(None, theatre.chain.time_s + 60)))
    theatre.chain.time_ms += 3_600_000


def stored_of(theatre: Theatre, patient: Actor) -> list:
    return theatre.node.supply_chain.recipients.store.implants(patient.key)


CHOICES = {
    "none": (lambda _: None, True),
    "revoked": (revoke, False),
    "revoked, and granted again": (revoke_and_grant_again, True),
    "revoked a consent to read": (lambda theatre: revoke(theatre, actions=("read",), purposes=("TREAT",)), True),
    "revoked another hospital's": (lambda theatre: revoke(theatre, members=("south",)), True),
    "run out": (let_a_consent_run_out, True),
    "excluded": (lambda theatre: exclude(theatre, **TRACKING), False),
    "blocked one nurse": (lambda theatre: exclude(theatre, practitioners=(TOM.key,)), True),
}


@pytest.mark.parametrize("choice", CHOICES)
def test_an_implant_is_always_recorded_and_her_earlier_choice_decides_if_she_is_named(tmp_path, choice):
    choose, is_named = CHOICES[choice]

    async def work(theatre: Theatre) -> None:
        theatre.let_dora_read(ROSA)
        choose(theatre)
        assert (await theatre.get(ANA, "counter/implants", patient=did(ROSA)))["is_named"] == is_named
        await theatre.record("H01", ROSA)
        theatre.command(RECALL)

        (notice,) = (await theatre.get(PAULA, "counter/notices"))["recalls"]
        assert (notice["patients"], notice.get("unnamed")) == (([did(ROSA)], None) if is_named else ([], 1))
        assert "H01" not in notice["shelf"]
        assert len((await theatre.chart(ROSA))["implants"]) == len(await theatre.entries(ROSA, PAULA)) == is_named
        assert len(theatre.command(f"implants --patient {did(ROSA)}")["implants"]) == is_named
        own = await theatre.get(ROSA, "products/patient-implants", patient=did(ROSA))
        assert (own["may_record"], own["is_excluded"]) == (is_named, choice == "excluded")
        assert len(own["implants"]) == len(stored_of(theatre, ROSA)) == is_named

    in_the_theatre(tmp_path, work)


def test_a_later_refusal_leaves_an_implant_on_her_own_page_and_out_of_the_others(tmp_path):
    async def work(theatre: Theatre) -> None:
        theatre.let_dora_read(ROSA)
        await theatre.record("H01", ROSA)

        revoke(theatre)

        assert (await theatre.chart(ROSA))["implants"] == await theatre.entries(ROSA, TOM) == []
        assert theatre.command(f"implants --patient {did(ROSA)}")["implants"] == []
        assert len((await theatre.get(ROSA, "products/patient-implants", patient=did(ROSA)))["implants"]) == 1

    in_the_theatre(tmp_path, work)


def test_no_way_to_record_an_implant_stores_a_patient_who_has_refused(tmp_path):
    async def work(theatre: Theatre) -> None:
        exclude(theatre, **TRACKING)
        theatre.command(f"issue --gtin {GTIN} --serial H01 --ward Theatre")
        moved = await theatre.record("H02", RUTH)
        await theatre.record("H03", RUTH)

        assert await theatre.correct(RUTH, moved, "wrong-patient", to=did(ROSA)) == ""
        for device in (
            f"{GTIN} --serial H01",
            f"{GTIN} --serial H03 --instead-of {did(RUTH)}",
            f"{GTIN} --serial H04 --past",
            f"{GTIN} --lot H1 --serial-unknown",
            "04012345123456 --lot P1 --unverified",
            "04012345123456 --lot P1 --past",
        ):
            theatre.command(f"implant --gtin {device} --patient {did(ROSA)}")

        assert stored_of(theatre, ROSA) == []
        assert [each["patient"] for each in theatre.command("implants")["implants"]] == [None] * 7

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize("device", [{"lot": "H1", "serial": "H01"}, {"lot": "S1"}], ids=["serial", "lot"])
def test_whoever_recorded_an_implant_without_a_name_can_correct_it(tmp_path, device):
    async def work(theatre: Theatre) -> None:
        def counted() -> int:
            return theatre.command(f"lot --gtin {GTIN} --lot {device['lot']}")["here"].get("unnamed", 0)

        theatre.command(f"commission --gtin {GTIN} --lot S1 --expiry 900d --quantity 5")
        exclude(theatre, **TRACKING)
        scanned = {"gtin": GTIN, "patient": did(ROSA), **device}
        await theatre.post(ANA, "implants", **scanned)
        (entry,) = (await theatre.get(ANA, "counter/implants"))["entries"]
        assert (await theatre.get(TOM, "counter/implants"))["entries"] == []

        if "serial" in device:
            assert ((await theatre.post(ANA, "implants/undo", **scanned))["answer"], counted()) == ("genuine", 0)
        else:
            assert (await theatre.correct(None, entry["entry"], "not-used"), counted()) == ("", 0)
        assert (await theatre.correct(None, entry["entry"], "undo"), counted()) == ("", 1)
        assert theatre.command(f"lot --gtin {GTIN} --lot {device['lot']}")["here"]["held"] == 4 + ("serial" in device)
        assert (await theatre.correct(None, entry["entry"], "wrong-patient", to=did(RUTH)), counted()) == ("", 0)

        options = " ".join(f"--{name} {value}" for name, value in scanned.items()).replace("H01", "H02")
        theatre.command(f"implant {options}")
        assert counted() == 1
        by_lot = f"correct-implant S1 --patient {did(ROSA)} --not-used"
        named = "H02" if "serial" in device else theatre.command(by_lot, 2)["error"]["hint"].splitlines()[1].split()[0]
        theatre.command(f"correct-implant {named} --patient {did(ROSA)} --not-used")
        assert counted() == 0

    in_the_theatre(tmp_path, work)


def test_a_correction_by_lot_takes_no_entry_without_a_name_whether_or_not_her_own_is_hidden(tmp_path):
    async def work(theatre: Theatre) -> None:
        async def record_two_screws(patient: Actor) -> None:
            theatre.command(f"implant --gtin {GTIN} --lot S1 --patient {did(patient)}")
            await theatre.post(ANA, "implants", gtin=GTIN, lot="S1", patient=did(patient))

        async def refusals(patient: Actor) -> tuple[dict, str, str]:
            error = theatre.command(f"correct-implant S1 --patient {did(patient)} --not-used", 2)["error"]
            undone = await theatre.post(ANA, "implants/undo", gtin=GTIN, lot="S1", patient=did(patient))
            return error, undone["code"], undone["detail"]

        theatre.command(f"commission --gtin {GTIN} --lot S1 --expiry 900d --quantity 5")
        await record_two_screws(ROSA)
        await theatre.post(TOM, "implants", gtin=GTIN, lot="S1", patient=did(RITA))
        for patient in (ROSA, RUTH, RITA):
            theatre.chain.revoke(patient, theatre.chain.grant(patient, provision(**TRACKING)))
        theatre.chain.time_ms += 1000
        await record_two_screws(RUTH)
        (hers,) = theatre.command(f"implants --patient {did(ROSA)} --history")["entries"]

        # Only Tom sees Rita's entry, and Ruth's have no name.
        assert await refusals(RITA) == await refusals(RUTH)
        error, code, _ = await refusals(ROSA)

        assert re.findall(r"(\w+)  recorded .*, for this patient", error["hint"]) == [hers["entry"][:8]]
        assert code == "request.invalid"
        moved = theatre.command(f"correct-implant {hers['entry'][:8]} --patient {did(ROSA)} --move-to {did(RITA)}")
        assert [each["status"] for each in moved["entries"]] == ["wrong-patient"]

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize(
    ("criteria", "is_hidden"),
    [
        ({"practitioners": (ANA.key, TOM.key, DORA.key)}, True),
        ({"categories": ("device",), "actions": ("read",)}, True),
        ({"categories": ("note",)}, False),
        ({"members": ("west",)}, False),
    ],
    ids=["blocked", "devices", "letters", "another hospital"],
)
def test_a_denial_hides_the_list_from_a_nurse_except_what_she_has_recorded(tmp_path, criteria, is_hidden):
    async def work(theatre: Theatre) -> None:
        theatre.let_dora_read(ROSA)
        exclude(theatre, **criteria)
        before = [await theatre.get(TOM, "counter/implants", patient=did(ROSA)), await theatre.chart(ROSA)]
        entry = await theatre.record("H01", ROSA, ANA)
        theatre.command(RECALL)

        after = [await theatre.get(TOM, "counter/implants", patient=did(ROSA)), await theatre.chart(ROSA)]
        by_serial = await theatre.get(TOM, "counter/implants", gtin=GTIN, serial="H01")
        assert (after == before, by_serial["patient"]) == ((True, None) if is_hidden else (False, did(ROSA)))
        if is_hidden:
            assert await theatre.correct(ROSA, entry, "not-used", TOM) == "product.entry_changed"
            hip = {"gtin": GTIN, "serial": "H01"}
            hers = await theatre.post(TOM, "implants/undo", **hip, patient=did(ROSA))
            not_hers = await theatre.post(TOM, "implants/undo", **hip, patient=did(RUTH))
            moved = await theatre.post(TOM, "implants", **hip, patient=did(RUTH), corrects=True)
            assert hers["code"] == moved["code"] == "product.not_dispensed"
            assert hers["detail"] == not_hers["detail"]
        assert await theatre.correct(ROSA, entry, "wrong-patient", ANA, to=did(RUTH)) == ""

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize(("categories", "count"), [(("medication", "note"), 0), (("device",), 1)])
def test_the_chart_lists_implants_only_for_a_reader_of_devices(tmp_path, categories, count):
    async def work(theatre: Theatre) -> None:
        theatre.let_dora_read(ROSA, categories=categories)
        await theatre.record("H01", ROSA)

        chart = await theatre.chart(ROSA)

        assert (len(chart["implants"]), chart["implants_unanswered"]) == (count, [])
        for reader in (DORA, RUTH):
            assert (await theatre.get(reader, "counter/implants", patient=did(ROSA))).get("entries", []) == []

    in_the_theatre(tmp_path, work)


def test_a_hospital_that_is_too_old_to_list_implants_is_named_and_its_recalls_stay(tmp_path, monkeypatch):
    async def work(theatre: Theatre) -> None:
        peers = theatre.network.nodes["south"].peers

        async def request(member, name, *rest, send=peers.request):
            if name == "custody.implants":
                raise PeerUnreachableError("no such service")
            return await send(member, name, *rest)

        monkeypatch.setattr(peers, "request", request)
        theatre.let_dora_read(ROSA)
        await theatre.record("H01", ROSA)
        theatre.command(RECALL)

        chart = await theatre.chart(ROSA)

        assert (chart["implants"], chart["implants_unanswered"], chart["unanswered"]) == ([], ["north"], [])
        assert [(each["lot"], each["is_listed"]) for each in chart["recalls"]] == [("H1", False)]

    in_the_theatre(tmp_path, work)


def test_looks_and_corrections_go_into_the_access_log_and_never_onto_the_ledger(tmp_path, monkeypatch):
    async def work(theatre: Theatre) -> None:
        ledger = theatre.chain.kept
        first_height = ledger.head.height + 1
        entry = await theatre.record("H01", ROSA)
        height = ledger.head.height
        await theatre.entries(ROSA, TOM)
        for action, more in (("removed", {"removed_on": "2020-05-06"}), ("wrong-patient", {"to": did(RUTH)})):
            assert await theatre.correct(ROSA, entry, action, TOM, **more) == ""
            theatre.chain.time_ms += 1000
            assert await theatre.correct(ROSA, entry, "undo", TOM) == ""
        assert ledger.head.height == height
        assert await theatre.correct(ROSA, entry, "not-used", TOM) == ""
        assert [(each["recorded_by"], each["corrected_by"]) for each in await theatre.entries(ROSA)] == [
            (did(ANA), did(TOM))
        ]
        assert await theatre.correct(ROSA, entry, "undo", TOM) == ""

        blocks = b"".join(
            b"".join(ledger.block(each).envelopes) for each in range(first_height, ledger.head.height + 1)
        )
        assert ledger.head.height == height + 2
        assert not [who for who in (ROSA, RUTH, ANA, TOM) if who.key in blocks]

        def people(patient, act):
            return {line.who for line in theatre.node.access_log.page(did(patient)).waiting if line.act == act}

        assert len(people(ROSA, "update")) == len(people(RUTH, "update")) == 1
        assert people(ROSA, "read") > people(ROSA, "update")

        def fail(*_, **__):
            raise AccessLogStorageError("the disk is full")

        with monkeypatch.context() as patch:
            patch.setattr(theatre.node.access_log, "ingest", fail)
            assert "entries" not in await theatre.get(PAULA, "counter/implants", patient=did(ROSA))
            assert await theatre.correct(ROSA, entry, "not-used", TOM) != ""
        assert [each["status"] for each in await theatre.entries(ROSA)] == ["implanted"]

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize("command", ["implants", f"implants --patient {did(ROSA)}", f"lot --gtin {GTIN} --lot H1"])
def test_a_command_that_names_who_has_an_implant_leaves_an_entry_in_her_access_log(tmp_path, command):
    async def work(theatre: Theatre) -> None:
        await theatre.record("H01", ROSA)
        theatre.command(RECALL)
        log = theatre.node.access_log
        log.forget([did(ROSA)])

        assert did(ROSA) in json.dumps(theatre.command(command))
        assert [each.role for each in log.entries_of([did(ROSA)]).lines] == ["program"]

    in_the_theatre(tmp_path, work)


def test_after_ten_days_an_unused_device_leaves_its_patient_but_stays_out_of_stock(tmp_path):
    async def work(theatre: Theatre) -> None:
        entry = await theatre.record("H01", ROSA)
        theatre.chain.time_ms += 11 * DAY_S * 1000
        theatre.command(RECALL)

        changed = theatre.command(f"correct-implant H01 --patient {did(ROSA)} --not-used")

        assert [(each["status"], each["is_out_of_stock"]) for each in changed["entries"]] == [("not-used", True)]
        here = theatre.command(f"lot --gtin {GTIN} --lot H1")["here"]
        assert (here["patients"], here["held"]) == ([], 5)
        theatre.command(f"return --gtin {GTIN} --serial H01")
        assert await theatre.correct(ROSA, entry, "undo") == ""
        assert theatre.command(f"lot --gtin {GTIN} --lot H1")["here"]["patients"] == [did(ROSA)]

    in_the_theatre(tmp_path, work)


def test_a_removed_device_returns_to_no_stock_and_leaves_a_hospital_that_follows_it(tmp_path):
    async def work(theatre: Theatre) -> None:
        def follow() -> list:
            return theatre.network.ask(*f"product follow --patient {did(ROSA)} --from north --node south".split())[
                "implants"
            ]

        theatre.chain.grant(ROSA, provision(**TRACKING | {"members": ("south",)}))
        entry = await theatre.record("H01", ROSA)
        assert len(follow()) == 1
        assert await theatre.correct(ROSA, entry, "removed", removed_on="2999-01-01") == "request.invalid"

        theatre.command(f"correct-implant H01 --patient {did(ROSA)} --removed")

        assert follow() == []
        assert "removed" in theatre.command(f"undo --gtin {GTIN} --serial H01", 4)["error"]["message"]
        assert (await theatre.get(ANA, "counter/device", text=GTIN, serial="H01"))["answer"] == "dispensed"
        theatre.command(f"correct-implant H01 --patient {did(ROSA)} --undo")
        assert len(follow()) == 1

    in_the_theatre(tmp_path, work)


def test_a_device_whose_patient_is_not_known_yet_is_found_by_its_serial_number(tmp_path):
    async def work(theatre: Theatre) -> None:
        await theatre.correct(ROSA, await theatre.record("H01", ROSA), "wrong-patient")

        found = await theatre.get(TOM, "counter/implants", gtin=GTIN, serial="H01")

        assert found["patient"] is None
        assert await theatre.correct(None, found["entries"][0]["entry"], "wrong-patient", TOM, to=did(RUTH)) == ""
        assert [each["patient"] for each in theatre.command("implants")["implants"]] == [did(RUTH)]

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize(
    "pack",
    [
        {"gtin": GTIN, "lot": "H1", "serial": "H01"},
        {"gtin": GTIN, "lot": "S1"},
        {"gtin": "04012345123456", "lot": "P1", "serial": "1"},
        {"gtin": "04012345123456", "lot": "P1"},
    ],
    ids=["serial", "lot", "unverified serial", "unverified lot"],
)
@pytest.mark.parametrize("is_first_whole", [False, True], ids=["opened", "dispensed"])
def test_a_recall_names_all_who_got_a_part_of_a_pack(tmp_path, pack, is_first_whole):
    options = " ".join(f"--{name} {value}" for name, value in pack.items())
    of_lot = "--gtin {gtin} --lot {lot}".format(**pack)

    async def work(theatre: Theatre) -> None:
        theatre.command(f"commission --gtin {GTIN} --lot S1 --expiry 900d --quantity 5")
        first = await theatre.post(PAULA, "give", **pack, patient=did(ROSA), part=not is_first_whole, unverified=True)
        second = await theatre.post(PAULA, "give", **pack, patient=did(RUTH), part=True)
        assert "code" not in first
        assert second.get("parts") == (2 - is_first_whole if "serial" in pack else None)
        assert (await theatre.post(PAULA, "give", **pack, part=True))["code"] == "request.invalid"
        theatre.command(f"recall {of_lot} --yes {'' if pack['gtin'] == GTIN else '--local --reference D-1'}")

        def patients() -> set:
            return {*theatre.command(f"lot {of_lot}")["here"]["patients"]}

        assert patients() == {did(ROSA), did(RUTH)}
        assert "code" not in await theatre.post(PAULA, "undo", **pack, patient=did(RUTH), part=True)
        assert patients() == {did(ROSA)}
        again = f"dispense {options} --patient {did(RUTH)} --part --unverified"
        assert theatre.command(again, 4)["error"]["code"] == "product.recalled"
        theatre.command(f"{again} --past")
        assert patients() == {did(ROSA), did(RUTH)}
        theatre.command(f"undo {options} {'' if 'serial' in pack else '--quantity 1'} --patient {did(RUTH)} --part")
        assert patients() == {did(ROSA)}

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize(
    ("typed", "number"),
    [
        ("+H123ABC01230H", "H123ABC01230"),
        ("h123abc01230", "H123ABC01230"),
        ("4 012345 12345-6", "04012345123456"),
        ("(01)04012345123456", "04012345123456"),
        ("]d201040123451234561731013110LOT77", "04012345123456"),
        ("https://id.example/01/04012345123456/10/LOT77", "04012345123456"),
    ],
)
def test_the_typed_label_and_the_published_recall_take_the_same_product_numbers(tmp_path, typed, number):
    async def work(theatre: Theatre) -> None:
        device = await theatre.get(ANA, "counter/device", text=typed, lot="LOT77", expiry="200131")
        await theatre.post(ANA, "implants", gtin=device["gtin"], lot="LOT77", patient=did(ROSA), past=True)

        matches = await theatre.post(PAULA, "recalls", gtin=typed, pasted="LOT77", level=1, reference="D-1")

        assert device["expires"].startswith("2020-01-31")
        assert (device["answer"], matches["gtin"], matches["patients"]) == ("expired", number, 1)

    in_the_theatre(tmp_path, work)


@pytest.mark.parametrize(("hidden", "for_nurse", "in_chart"), [("device", 0, 0), ("condition", 1, 1)])
def test_a_hidden_record_hides_the_implant_only_if_it_is_about_a_device(tmp_path, hidden, for_nurse, in_chart):
    async def work(theatre: Theatre) -> None:
        resources = {
            "device": {"resourceType": "Device", "type": {"text": GTIN}},
            "condition": {"resourceType": "Condition"},
        }
        records = {}
        for category, resource in resources.items():
            about = RecordMetadata(patient=ROSA.key, categories=(category,))
            records[category] = (
                await theatre.node.uploads.upload(content_of(json.dumps(resource).encode()), about)
            ).record
        theatre.let_dora_read(ROSA)
        await theatre.record("H01", ROSA)

        exclude(theatre, records=(records[hidden],))

        assert len(await theatre.entries(ROSA, TOM)) == for_nurse
        assert len((await theatre.chart(ROSA))["implants"]) == in_chart

    in_the_theatre(tmp_path, work)
