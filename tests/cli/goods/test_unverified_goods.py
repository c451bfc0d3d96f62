"""Packs and recalls of a manufacturer that is no member, at the hospital north."""

import msgspec
import pytest
import trio

from caretrace.client.errors import CareTraceError, Exit
from caretrace.client.http import NodeClient
from caretrace.keys.did import encode_did, parse_did
from caretrace.operations.product import IMPLANTS, PublishedRecall
from caretrace.protocol.consent import Exclude
from caretrace.protocol.members import AssignPrefix
from node.formats.fhir.patient_matching import Demographics
from node.hospital.people.mrn_index import ChangeAttribution
from node.hospital.supply_chain.stock import SupplyChainError
from tests.support.governance_ledger import vote_for
from tests.support.operated_nodes import operated
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.provisions import provision
from tests.support.small_ledger import Actor

pytestmark = pytest.mark.slow

PIA = Actor("pia")
DID = encode_did(PIA.key)
OF_LOT = f"--gtin {GTIN} --lot {LOT}"
TO_PIA = f"{OF_LOT} --patient {DID} --unverified"
RECALL = f"recall --local {OF_LOT} --class 1 --reason impurity --reference D-17"


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path) as running:
        running.chain.register(PIA)
        yield running


def product(network, words, exit_code=0, node="north"):
    answer = network.ask("product", *words.split(), "--node", node, exit_code=exit_code)
    return answer.get("error", answer)


def notices(network):
    messages = network.nodes["north"].messaging
    trio.run(messages.recall_notices.step)
    return [(each.kind, each.details.about, each.details.reference) for each in trio.run(messages.store.of, PIA.key)]


def register_without_key(network):
    north = network.nodes["north"]
    north.registrar.is_on = True
    return encode_did(trio.run(north.registrar.register, ["urn:north|1"], Demographics("Ada", "Ek", "1950-01-02")).did)


def test_without_the_option_a_pack_is_refused_as_before_and_the_hint_names_the_way(network):
    dispensed = product(network, f"dispense {OF_LOT} --serial 1 --patient {DID}", 5)
    issued = product(network, f"issue {OF_LOT} --quantity 2 --ward ICU", 5)
    recalled = product(network, f"recall {OF_LOT}", 5)

    assert [each["code"] for each in (dispensed, issued, recalled)] == ["product.no_series", *["product.no_lot"] * 2]
    assert "--unverified" in dispensed["hint"] == issued["hint"]
    assert "--local" in recalled["hint"]


def test_an_expired_pack_and_a_used_serial_are_refused_and_a_mistake_is_undone(network):
    height = network.chain.kept.head.height
    product(network, f"dispense {TO_PIA} --serial 1 --expiry 2060-01-31")

    assert product(network, f"dispense {TO_PIA} --serial 2 --expiry 2020-01-31", 4)["code"] == "product.expired"
    both = f"issue --gtin {GTIN} --lot B-18 --serial 2 --serial 1 --ward ICU --unverified"
    assert product(network, both, 4)["code"] == "product.already_dispensed"
    product(network, f"undo {OF_LOT} --serial 1")
    product(network, both)
    assert network.chain.kept.head.height == height


def test_a_recall_is_counted_before_anybody_is_told_and_can_be_undone_and_entered_again(network, tmp_path):
    product(network, f"dispense {TO_PIA} --serial 1")
    product(network, f"issue {OF_LOT} --quantity 3 --ward ICU --unverified")
    product(network, f"undo {OF_LOT} --quantity 1 --ward ICU")
    (tmp_path / "lots.csv").write_text("Batch;Expiry\na17*;06/2028\nZ9;06/2028\n")
    recall = f"recall --local --gtin {GTIN} --lots {tmp_path}/lots.csv --reference D-17 --name Valsartan"

    counted = product(network, f"{recall} --dry-run")
    product(network, recall, 2)
    assert (counted["packs"], counted["patients"], counted["wards"], notices(network)) == (3, 1, 1, [])

    for _ in range(2):
        product(network, f"{recall} --yes")
        lot = product(network, f"lot {OF_LOT}")
        assert (lot["recalled"], lot["here"]["patients"], lot["here"]["wards"]) == (True, [DID], ["ICU"])
        assert product(network, f"dispense {TO_PIA} --serial 2", 4)["code"] == "product.recalled"
        assert notices(network) == [("recall", "Valsartan", LOT)]

        product(network, f"undo-recall {counted['recall']}")
        assert notices(network) == [("recall-undone", "Valsartan", LOT)]
    product(network, f"dispense {TO_PIA} --serial 2")


@pytest.mark.parametrize("lots", ["A17;A18", "A17,A18", "a17|A\u201318", "Lots:A17;A18"])
def test_typed_lots_are_separated_as_in_a_file(network, lots):
    for lot in ("A17", "A18", "A19"):
        product(network, f"dispense --gtin {GTIN} --lot {lot} --serial {lot} --patient {DID} --unverified")

    counted = product(network, f"recall --local --gtin {GTIN} --lot {lots} --reference D-17 --dry-run")

    assert [each["packs"] for each in counted["lots"]] == [1, 1]


def test_a_word_that_may_name_several_lots_is_one_lot_only_if_the_hospital_has_given_it_out(network):
    for serial, lot in enumerate(("K7", "K8", "A17-A19")):
        product(network, f"dispense --gtin {GTIN} --lot {lot} --serial {serial} --patient {DID} --unverified")
    recall = f"recall --local --gtin {GTIN} --reference D-17 --dry-run --lot"

    for lots in ("K7/K8", "K6-K9", "K7+K8", "K*"):
        assert product(network, f"{recall} {lots}", 1)["code"] == "lots.not_a_lot"
    assert [product(network, f"{recall} {lot}")["packs"] for lot in ("A17-A19", "K7*")] == [1, 1]


def test_a_lot_that_looks_like_a_range_is_recalled_without_its_punctuation_before_any_pack_is_given_out(network):
    product(network, f"recall --local --gtin {GTIN} --reference D-17 --lot B1B2 --yes")

    refused = product(network, f"dispense --gtin {GTIN} --lot B1-B2 --serial 1 --patient {DID} --unverified", 4)

    assert refused["code"] == "product.recalled"


def test_typed_serial_numbers_are_separated_too_and_a_placeholder_is_none(network):
    for serial in ("7", "8", "9"):
        product(network, f"dispense {TO_PIA} --serial {serial}")

    assert product(network, f"{RECALL} --serial 7;8 --dry-run")["packs"] == 2
    assert "no serial number" in product(network, f"{RECALL} --serial ALL --yes", 1)["message"]


def test_a_placeholder_is_no_lot_and_the_refusal_names_the_way_to_recall_all_lots(network):
    recall = f"recall --gtin {GTIN} --yes"
    for lot, exit_code in {"ALL": 2, "*": 2, "alle": 2, "A17;N/A": 1}.items():
        refused = product(network, f"{recall} --local --reference D-17 --lot {lot}", exit_code)
        assert (refused["code"], "--all-lots" in refused["hint"]) == ("lots.not_a_lot", True)
    assert "--all-lots" in product(network, f"{recall} --lot ALL", 2)["hint"]
    assert "--local" in product(network, f"{recall} --all-lots", 5)["hint"]
    assert "does both" in product(network, f"{recall} --local --reference D-17 --all-lots --lot A17", 1)["message"]
    notice = PublishedRecall(gtin=GTIN, lots=["ALL"], level=1, reference="D-17")
    with pytest.raises(SupplyChainError, match="not a lot number"):
        network.nodes["north"].supply_chain.local_recalls.enter(notice, b"")


@pytest.mark.parametrize("lot", ["11-2024", "NA"])
def test_a_real_lot_that_looks_like_a_month_or_a_placeholder_is_recalled(network, lot):
    product(network, f"dispense --gtin {GTIN} --lot {lot} --serial 1 --patient {DID} --unverified")

    assert product(network, f"recall --local --gtin {GTIN} --lot {lot} --reference D-17 --dry-run")["packs"] == 1
    recalls = network.nodes["north"].supply_chain.local_recalls
    from_page = PublishedRecall(gtin=GTIN, pasted=lot, level=1, reference="D-17", dry_run=True)
    assert recalls.enter(from_page, b"").packs == 1
    with pytest.raises(SupplyChainError, match="not a lot"):
        recalls.enter(msgspec.structs.replace(from_page, pasted=f"{lot}, UNKNOWN"), b"")


def test_a_recall_of_some_lots_has_no_field_that_the_previous_release_refuses():
    assert "all_lots" not in msgspec.to_builtins(PublishedRecall(gtin=GTIN, lots=["A17"], level=1, reference="D-17"))


def test_a_recall_of_all_lots_finds_each_recipient_and_stops_lots_that_come_later(network):
    later = f"--gtin {GTIN} --lot NEW1 --serial 9 --patient {DID} --unverified"
    product(network, f"dispense {TO_PIA} --serial 1")
    product(network, f"issue --gtin {GTIN} --lot B-18 --quantity 2 --ward ICU --unverified")
    product(network, "issue --gtin 04012345123456 --lot C-19 --quantity 1 --ward ICU --unverified")

    entered = product(network, f"recall --local --gtin {GTIN} --all-lots --reference D-17 --name Valsartan --yes")

    assert entered["lots"] == [{"lot": LOT, "packs": 1}, {"lot": "B-18", "packs": 2}]
    assert (entered["all_lots"], entered["patients"], entered["wards"]) == (True, 1, 1)
    assert notices(network) == [("recall", "Valsartan", LOT)]
    assert product(network, f"dispense {later}", 4)["code"] == "product.recalled"
    product(network, f"implant {later} --past")
    assert {lot for *_, lot in notices(network)} == {LOT, "NEW1"}

    # To release newer lots, the pharmacist names the old ones, and undoes the recall of all.
    product(network, f"recall --local --gtin {GTIN} --lot {LOT},B-18 --reference D-17 --yes")
    product(network, f"undo-recall {entered['recall']}")
    assert {(kind, lot) for kind, _, lot in notices(network)} == {("recall", LOT), ("recall-undone", "NEW1")}
    product(network, f"dispense --gtin {GTIN} --lot NEW1 --serial 10 --patient {DID} --unverified")


def test_a_recall_of_all_lots_includes_those_on_the_ledger(network):
    vote_for(network.chain, AssignPrefix("north", PREFIX, True), "south", "east", "west")
    product(network, f"commission {OF_LOT} --expiry 900d --serial 7 --serial 8")
    product(network, f"dispense --gtin {GTIN} --serial 7 --patient {DID}")

    entered = product(network, f"recall --local --gtin {GTIN} --all-lots --reference D-17 --name Valsartan --yes")

    assert (entered["lots"], notices(network)) == ([{"lot": LOT, "packs": 1}], [("recall", "Valsartan", LOT)])
    assert product(network, f"dispense --gtin {GTIN} --serial 8 --patient {DID}", 4)["code"] == "product.recalled"


def test_a_recall_of_all_lots_finds_two_lots_of_the_ledger_that_differ_only_in_punctuation(network):
    vote_for(network.chain, AssignPrefix("north", PREFIX, True), "south", "east", "west")
    for serial, lot in enumerate(("A1-23", "A12-3"), 7):
        product(network, f"commission --gtin {GTIN} --lot {lot} --expiry 900d --serial {serial}")
        product(network, f"dispense --gtin {GTIN} --serial {serial} --patient {DID}")

    entered = product(network, f"recall --local --gtin {GTIN} --all-lots --reference D-17 --name Valsartan --yes")

    assert entered["lots"] == [{"lot": "A1-23", "packs": 1}, {"lot": "A12-3", "packs": 1}]
    assert sorted(each.lot for each in network.nodes["north"].supply_chain.recall_news().recalls) == ["A1-23", "A12-3"]


def test_a_recorded_implant_is_no_failure_if_the_node_then_cannot_list_recalls(network, monkeypatch):
    get = NodeClient.get

    def failing(node, path, *given, **query):
        if path == IMPLANTS.path() and query.get("recalled"):
            raise CareTraceError("node.timeout", "no answer", exit_code=Exit.UNREACHABLE)
        return get(node, path, *given, **query)

    monkeypatch.setattr(NodeClient, "get", failing)

    done = network.run(*f"product implant {TO_PIA} --serial 1 --node north".split())

    assert done.exit_code == 0
    assert "unknown whether this patient has a recalled implant" in done.stderr
    assert len(product(network, f"implants --patient {DID}")["implants"]) == 1


def test_a_recalled_implant_is_recorded_only_as_past_and_is_followed_with_a_consent_and_taken_out(network):
    network.chain.grant(PIA, provision(members=("north", "south"), actions=("share",), purposes=("PATSFTY",)))
    product(network, f"issue {OF_LOT} --serial 1 --ward Theatre --unverified")
    product(network, f"{RECALL} --serial 1 --yes")

    recalled = product(network, f"implant {TO_PIA} --serial 1", 4)
    expired = product(network, f"implant {TO_PIA} --serial 2 --expiry 2020-01-31", 4)
    assert (recalled["code"], expired["code"]) == ("product.recalled", "product.expired")
    assert "--past" in recalled["hint"]
    assert product(network, f"implant {TO_PIA} --serial 1 --past")["has_recalled_implant"]

    assert [kind for kind, *_ in notices(network)] == ["recall"]
    for _ in range(2):
        product(network, f"follow --patient {DID} --from north", node="south")
    product(network, f"{RECALL} --serial 1 --yes", node="south")
    (followed,) = product(network, "implants --recalled", node="south")["implants"]
    assert (followed["patient"], followed["hospital"], followed["possibly"]) == (DID, "north", True)
    product(network, f"return {OF_LOT} --serial 1")
    assert product(network, "implants")["implants"] == []


def test_a_setting_names_patients_without_a_key_but_shares_none_of_their_implants(network):
    keyless = register_without_key(network)
    implant = f"implant {OF_LOT} --serial 1 --patient {keyless} --unverified"
    network.nodes["north"].supply_chain.implants.tracks_without_key = False
    assert "implants_without_key" in network.run("product", *implant.split(), "--node", "north").output
    assert [each["patient"] for each in product(network, "implants")["implants"]] == [None]

    for node in network.nodes.values():
        node.supply_chain.implants.tracks_without_key = True
    assert [each["patient"] for each in product(network, "implants")["implants"]] == [None]
    product(network, f"{implant} --past")

    assert [each["patient"] for each in product(network, "implants")["implants"]] == [keyless]
    north = network.nodes["north"].supply_chain.implant_sharing
    assert trio.run(north.on_notes_request, "south", parse_did(keyless)) == b""
    assert product(network, f"follow --patient {keyless} --from north", 4, "south")["code"] == "product.no_consent"


def test_the_recall_of_a_manufacturer_that_has_joined_finds_the_earlier_packs(network):
    product(network, f"dispense {TO_PIA} --serial 1")
    vote_for(network.chain, AssignPrefix("south", PREFIX, True), "north", "east", "west")
    product(network, f"commission {OF_LOT} --expiry 900d --serial 7", node="south")

    assert product(network, f"dispense {TO_PIA} --serial 2", 5)["code"] == "product.no_series"
    assert product(network, f"{RECALL} --yes", 1)["code"] == "lots.on_ledger"
    product(network, f"recall {OF_LOT}", node="south")

    assert notices(network) == [("recall", f"GTIN {GTIN}", LOT)]
    assert product(network, f"lot {OF_LOT}")["here"]["patients"] == [DID]


def test_a_recall_follows_an_mrn_that_has_moved_to_the_patients_own_chart(network):
    product(network, f"dispense {OF_LOT} --patient {register_without_key(network)} --unverified")
    trio.run(network.nodes["north"].mrn_index.link, PIA.key, ["urn:north|1"], ChangeAttribution(1, "desk", ""))

    product(network, f"{RECALL} --yes")

    assert notices(network) == [("recall", f"GTIN {GTIN}", LOT)]


def test_an_implant_follows_a_moved_mrn_and_obeys_an_exclusion_in_its_new_chart(network):
    north = network.nodes["north"]
    north.supply_chain.implants.tracks_without_key = True
    product(network, f"implant {OF_LOT} --patient {register_without_key(network)} --unverified")
    trio.run(north.mrn_index.link, PIA.key, ["urn:north|1"], ChangeAttribution(1, "desk", ""))
    product(network, f"{RECALL} --yes")

    for option in ("--recalled", f"--patient {DID}"):
        assert [each["patient"] for each in product(network, f"implants {option}")["implants"]] == [DID]
    excluded = provision(effect="deny", members=("north",))
    assert network.chain.do("consent.exclude", Exclude(excluded, False), [PIA]).code == "ok"
    assert product(network, f"lot {OF_LOT}")["here"]["patients"] == []
    product(network, f"return {OF_LOT} --patient {DID}")
    assert product(network, "implants")["implants"] == []


@pytest.mark.parametrize("pack", [OF_LOT, f"{OF_LOT} --serial 1"])
def test_verify_names_a_recall_that_was_entered_here(network, pack):
    assert product(network, f"verify {pack}", Exit.UNVERIFIED)["answer"] == "not-covered"

    product(network, f"{RECALL} --yes")

    assert product(network, f"verify {pack}", Exit.UNVERIFIED)["answer"] == "recalled"
    assert "is recalled" in network.run(*f"product verify {pack} --node north".split()).stdout


@pytest.mark.parametrize(("named", "other_pack"), [("", Exit.UNVERIFIED), ("--serial 7", 0)])
def test_a_local_recall_stops_the_packs_that_are_commissioned_later_until_it_is_undone(network, named, other_pack):
    recall = product(network, f"{RECALL} {named} --yes")["recall"]
    vote_for(network.chain, AssignPrefix("north", PREFIX, True), "south", "east", "west")
    product(network, f"commission {OF_LOT} --expiry 900d --serial 7 --serial 8")
    pack = f"--gtin {GTIN} --serial 7"

    assert product(network, f"verify {pack}", Exit.UNVERIFIED)["verdict"] == "recalled"
    assert named or product(network, "stock")["lots"][0]["recalled_packs"] == 2
    assert product(network, f"verify {OF_LOT}", Exit.UNVERIFIED)["answer"].endswith("recalled")
    product(network, f"verify --gtin {GTIN} --serial 8", other_pack)
    for command in (f"dispense {pack} --patient {DID}", f"issue {pack} --ward ICU"):
        assert product(network, command, 4)["code"] == "product.recalled"

    product(network, f"undo-recall {recall}")
    product(network, f"dispense {pack} --patient {DID}")


@pytest.mark.parametrize(
    ("scanned", "recalled", "possibly"),
    [("24A2107", "24A2107", []), ("24A2107", "24A", [DID]), ("P447403011240428", "P4474030", [DID])],
)
def test_a_recall_matches_each_reading_of_a_scanned_lot(network, scanned, recalled, possibly):
    product(network, f"dispense --unverified --udi 01{GTIN}1760063010{scanned} --patient {DID}")
    lot = f"--gtin {GTIN} --lot {recalled}"

    assert product(network, f"recall --local {lot} --reference D-1 --yes")["patients"] == 1
    assert product(network, f"lot {lot}")["here"]["possibly"] == possibly
    assert notices(network) == [("recall", f"GTIN {GTIN}", recalled)]


def test_a_device_with_a_hibc_code_is_recorded_followed_and_recalled(network):
    network.chain.grant(PIA, provision(members=("north", "south"), actions=("share",), purposes=("PATSFTY",)))
    implant = f"implant --unverified --lot 7 --patient {DID} --gtin"
    product(network, f"{implant} +E260PPAUXEMO19+")

    assert product(network, f"{implant} +E260PPAUXEM019+", 2)["code"] == "gs1.check_digit"
    assert product(network, f"{implant} O{GTIN[1:]}", 2)["code"] == "gs1.malformed"
    product(network, f"follow --patient {DID} --from north", node="south")
    for node in network.nodes:
        product(network, "recall --local --gtin e260ppauxemo19 --lot 7 --reference D-1 --yes", node=node)
        assert product(network, "lot --gtin E260PPAUXEMO19 --lot 7", node=node)["here"]["patients"] == [DID]


def test_a_patient_who_was_recorded_by_mistake_is_told_that_the_notice_was_not_for_her(network):
    right = register_without_key(network)
    product(network, f"dispense {TO_PIA} --serial 1")
    product(network, f"{RECALL} --yes")
    assert notices(network) == [("recall", f"GTIN {GTIN}", LOT)]

    product(network, f"dispense {OF_LOT} --serial 1 --patient {right} --instead-of {DID}")

    assert notices(network) == [("recall-misdirected", f"GTIN {GTIN}", LOT)]
    assert product(network, f"lot {OF_LOT}")["here"]["patients"] == [right]


def test_an_undone_recall_is_retracted_although_another_product_with_that_lot_stays_recalled(network):
    of_other = f"--gtin 00614141000012 --lot {LOT}"
    product(network, f"dispense {TO_PIA} --serial 1")
    product(network, f"dispense {of_other} --patient {DID} --unverified --serial 2")
    undone = product(network, f"{RECALL} --name Valsartan --yes")["recall"]
    product(network, f"recall --local {of_other} --reference D-18 --name Ramipril --yes")
    assert len(notices(network)) == 2

    product(network, f"undo-recall {undone}")

    assert sorted(notices(network)) == [("recall", "Ramipril", LOT), ("recall-undone", "Valsartan", LOT)]


@pytest.mark.parametrize("is_returned", [False, True], ids=["kept", "returned"])
@pytest.mark.parametrize("is_mistake_first", [False, True], ids=["mistake last", "mistake first"])
def test_after_one_of_two_recalls_is_undone_the_patient_has_only_the_other_one_as_news(
    network, is_mistake_first, is_returned
):
    store = network.nodes["north"].messaging.store
    product(network, f"dispense {TO_PIA} --serial 1")
    right = f"recall --local --gtin {GTIN} --all-lots --class 3 --reason labelling --reference D-16"
    entered = {}
    for recall in (RECALL, right) if is_mistake_first else (right, RECALL):
        entered[recall] = product(network, f"{recall} --yes")["recall"]
        notices(network)
    trio.run(store.mark_seen, PIA.key, PIA.key, [each.id for each in trio.run(store.of, PIA.key)])
    if is_returned:
        product(network, f"return --serial 1 {OF_LOT}")

    product(network, f"undo-recall {entered[RECALL]}")

    assert notices(network) == [("recall", f"GTIN {GTIN}", LOT)]
    (notice,) = trio.run(store.of, PIA.key)
    assert (notice.details.level, notice.details.reasons, notice.details.is_uncertain) == (3, ("labelling",), False)
    assert "replaces the earlier notices" in notice.details.words
    assert notice.news_ms(PIA.key)

    trio.run(store.mark_seen, PIA.key, PIA.key, [notice.id])
    notices(network)
    assert [each.news_ms(PIA.key) for each in trio.run(store.of, PIA.key)] == [0]

    product(network, f"undo-recall {entered[right]}")
    assert notices(network) == [("recall-undone", f"GTIN {GTIN}", LOT)]


def test_an_undone_recall_is_no_news_if_another_one_says_the_same(network):
    store = network.nodes["north"].messaging.store
    product(network, f"dispense {TO_PIA} --serial 1")
    undone = product(network, f"{RECALL} --yes")["recall"]
    product(network, f"{RECALL}-again --yes")
    notices(network)
    before = trio.run(store.of, PIA.key)

    product(network, f"undo-recall {undone}")

    assert (len(notices(network)), trio.run(store.of, PIA.key)) == (1, before)


def test_the_preview_of_a_recall_counts_a_patient_who_has_returned_her_pack(network):
    product(network, f"dispense {TO_PIA} --serial 1")
    product(network, f"issue {OF_LOT} --serial 2 --ward ICU --unverified")
    product(network, f"dispense {OF_LOT} --serial 3 --patient {register_without_key(network)} --unverified")
    for act in ("return --serial 1", "return --serial 2", "undo --serial 3"):
        product(network, f"{act} {OF_LOT}")

    preview = product(network, f"{RECALL} --dry-run")

    assert (preview["packs"], preview["patients"], preview["wards"]) == (1, 1, 0)
