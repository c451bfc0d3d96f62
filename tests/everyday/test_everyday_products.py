"""Everyday work with goods, and its mistakes. North makes packs, and south is the hospital that buys them."""

from functools import partial

import pytest
import trio

from caretrace.protocol.members import AssignPrefix
from cli.commands.product import recalls
from tests.support.governance_ledger import vote_for
from tests.support.operated_nodes import operated
from tests.support.product_ledger import GTIN, LOT, PREFIX
from tests.support.terminal import on_screen
from tests.support.trading_members import SSCC

OF_LOT = f"--gtin {GTIN} --lot {LOT}"


@pytest.fixture
def network(tmp_path):
    with operated(tmp_path) as running:
        vote_for(running.chain, AssignPrefix("north", PREFIX, True), "south", "east", "west")
        product(running, f"commission {OF_LOT} --expiry 2060-01-31 --serial 1 --serial 2 --serial 3")
        yield running


def product(network, words, exit_code=0, node="north"):
    answer = network.ask("product", *words.split(), "--node", node, exit_code=exit_code)
    return answer.get("error", answer)


def ship(network, goods):
    shipment = product(network, f"ship --to south {goods}")["shipment"]
    deliveries = network.nodes["north"].supply_chain.deliveries
    trio.run(deliveries.work, trio.run(deliveries.pending_jobs))
    return shipment


def history(network, serial):
    return [step["action"] for step in product(network, f"trace {OF_LOT} --serial {serial}")["history"]]


def shelf_tasks(network):
    recalls = network.nodes["south"].supply_chain.recall_news().recalls
    return [recall.shelf for recall in recalls for task in recall.tasks if task.kind == "shelf"]


def register(network, patient):
    network.ask("key", "new", patient, "--no-passphrase")
    network.ask("patient", "register", "--as", patient, "--node", "south")
    terms = "--to south --action share --purpose PATSFTY --category device"
    network.ask(*f"consent grant --patient {patient} {terms} --node south".split())
    return network.ask("patient", "show", patient, "--node", "south")["did"]


def test_a_recall_finds_who_really_got_the_packs_and_a_wards_pack_goes_back(network):
    south = partial(product, network, node="south")
    lena = register(network, "lena")
    register(network, "omar")
    south(f"receive {ship(network, f'{OF_LOT} --serial 1 --serial 2 --serial 3')}")
    assert south(f"verify {OF_LOT} --serial 1")["verdict"] == "genuine"
    assert south(f"verify {OF_LOT} --serial 9", 6)["verdict"] == "unknown"

    # Omar is chosen twice by mistake.
    south(f"dispense {OF_LOT} --serial 1 --patient omar")
    south(f"undo {OF_LOT} --serial 1")
    south(f"implant {OF_LOT} --serial 2 --patient omar")
    south(f"implant {OF_LOT} --serial 2 --patient lena --instead-of omar")
    south(f"issue {OF_LOT} --serial 3 --ward ICU")

    product(network, f"recall {OF_LOT} --yes")
    here = south(f"lot {OF_LOT}")["here"]
    assert (here["recalled"], here["patients"], here["wards"]) == (["1"], [lena], ["ICU"])

    for command in ("ship --to north", "decommission"):
        assert "product return" in south(f"{command} {OF_LOT} --serial 3", 4)["hint"]
    south(f"return {OF_LOT} --serial 3")
    assert "--quantity 2" in south(f"ship --to north {OF_LOT} --quantity 1", 1)["hint"]
    assert shelf_tasks(network) == [["1", "3"]]
    south(f"ship --to north {OF_LOT} --quantity 2")
    assert south("stock")["lots"] == shelf_tasks(network) == []


def test_a_terminal_lists_the_patients_of_a_recall_by_their_mrn(network, tmp_path):
    south = partial(product, network, node="south")
    jon = register(network, "jon")
    network.ask(*f"patient name M200 --given Jon --family Berg --born 1950-05-06 --patient {jon} --node south".split())
    south(f"receive {ship(network, f'{OF_LOT} --serial 1')}")
    south(f"implant {OF_LOT} --serial 1 --patient M200")
    product(network, f"recall {OF_LOT} --yes")
    as_operator = f"--node south --wallet {tmp_path / 'no-patients'}"

    for command in (f"lot {OF_LOT}", "implants --recalled"):
        assert "MRN M200" in on_screen(network, f"product {command} {as_operator}")
    assert jon[-6:] in network.run(*f"product implants {as_operator}".split()).stdout


def test_recalled_screws_come_back_from_the_theatre_and_go_to_their_manufacturer(network):
    south = partial(product, network, node="south")
    screws = f"--gtin {GTIN} --lot S-1"
    product(network, f"commission {screws} --expiry 2060-01-31 --quantity 5")
    south(f"receive {ship(network, f'{screws} --quantity 5')}")
    south(f"issue {screws} --quantity 3 --ward Theatre")
    product(network, f"recall {screws} --yes")

    assert south(f"return {screws} --ward Theatre --quantity 4", 4)["code"] == "product.not_dispensed"
    assert "Took 3 packs" in on_screen(network, f"product return {screws} --ward theatre --quantity 3 --node south")
    south(f"ship --to north {screws} --quantity 5")

    assert south("stock")["lots"] == south(f"lot {screws}")["here"]["wards"] == []


def test_destroying_a_recalled_lot_leaves_out_a_pack_that_a_patient_has(network):
    south = partial(product, network, node="south")
    register(network, "lena")
    south(f"receive {ship(network, f'{OF_LOT} --serial 1 --serial 2 --serial 3')}")
    assert south(f"decommission {OF_LOT} --quantity 3", 1)["code"] == "product.serial_needed"
    product(network, f"recall {OF_LOT} --yes")
    south(f"implant {OF_LOT} --serial 2 --patient lena --past")

    south(f"decommission {OF_LOT} --quantity 2 --how destroyed")

    assert shelf_tasks(network) == []


def test_the_sender_sees_that_a_delivery_was_one_pack_short(network):
    shipment = ship(network, f"{OF_LOT} --serial 1 --serial 2 --serial 3")
    product(network, f"receive {shipment} {OF_LOT} --serial 1 --serial 2", node="south")
    product(network, f"lost {shipment}", node="south")

    (listed,) = product(network, "shipments")["shipments"]
    assert (listed["packs_in_transit"], listed["quarantined_packs"]) == (1, 1)
    assert "QUARANTINED" in on_screen(network, "product shipments --node north")
    assert "1, not accepted yet" in on_screen(network, f"product lot {OF_LOT} --node north")


def test_the_stock_marks_packs_in_quarantine_until_they_are_cleared(network):
    quarantine = product(network, f"quarantine {OF_LOT} --serial 1")["quarantine"]
    assert "QUARANTINED" in on_screen(network, "product stock --node north")
    assert "1 pack in quarantine" in network.run("product", "stock", "--node", "north").stderr

    product(network, f"resolve {quarantine} --finding cleared")
    assert "QUARANTINED" not in on_screen(network, "product stock --node north")
    assert history(network, 1) == ["commissioned", "quarantined", "cleared"]
    assert history(network, 2) == ["commissioned"]


def test_a_lot_shows_the_packs_here_that_its_manufacturer_has_put_into_quarantine(network):
    south = partial(product, network, node="south")
    south(f"receive {ship(network, f'{OF_LOT} --serial 1 --serial 2')}")
    quarantine = product(network, f"quarantine {OF_LOT} --serial 2")["quarantine"]

    assert "in quarantine  1, see caretrace product cases" in on_screen(network, f"product lot {OF_LOT} --node south")
    assert south(f"lot {OF_LOT}")["here"]["quarantined_packs"] == 1

    product(network, f"resolve {quarantine} --finding cleared")
    assert "quarantine" not in on_screen(network, f"product lot {OF_LOT} --node south")


def test_a_command_that_opens_several_quarantines_names_each_of_them(network):
    product(network, f"receive {ship(network, f'{OF_LOT} --serial 1')}", node="south")
    own_and_sold = f"quarantine {OF_LOT} --serial 1 --serial 2"

    for quarantine in product(network, own_and_sold)["quarantines"]:
        product(network, f"resolve {quarantine} --finding cleared")
    assert product(network, f"verify {OF_LOT} --serial 1", node="south")["verdict"] == "genuine"

    assert "this opened 2 quarantines" in network.run(*f"product {own_and_sold} --node north".split()).stderr


def test_a_dry_run_that_names_no_packs_is_refused_like_the_command(network):
    assert product(network, f"decommission {OF_LOT} --dry-run", 2) == product(network, f"decommission {OF_LOT}", 2)
    assert product(network, f"decommission {OF_LOT} --quantity 2 --dry-run")["packs"] == 2
    assert product(network, f"ship --to south --container {SSCC} --dry-run")["containers"] == [SSCC]


def test_a_dry_run_counts_the_packs_and_refuses_what_the_recall_would(network):
    assert product(network, f"recall {OF_LOT} --dry-run")["packs"] == 3
    assert product(network, f"recall {OF_LOT} --serial 1 --serial 99 --dry-run")["packs"] == 1
    assert product(network, f"recall --gtin {GTIN} --lot Z --dry-run", 5)["code"] == "product.no_lot"
    assert product(network, f"recall {OF_LOT} --dry-run", 4, "south")["code"] == "product.not_authority"
    assert not product(network, f"lot {OF_LOT}")["recalled"]


def test_a_dry_run_without_a_node_reads_the_list_and_says_what_is_unchecked(network, tmp_path):
    (tmp_path / "config.toml").touch()

    shown = network.run(*f"product recall {OF_LOT} --serial 1 --dry-run --home {tmp_path}".split())

    assert "nothing was changed" in shown.stdout
    assert "the lot and its packs were not checked" in shown.stderr


def test_a_terminal_asks_before_a_recall_and_offers_a_quarantine(network, monkeypatch):
    monkeypatch.setattr(recalls, "should_confirm", lambda yes: not yes)

    for answer in ("n", "y"):
        asked = network.run(*f"product recall {OF_LOT} --node north".split(), input=answer).stderr

        assert all(part in asked for part in ("3 packs", "permanent", "product quarantine"))
        assert product(network, f"lot {OF_LOT}")["recalled"] == (answer == "y")


def test_one_command_corrects_the_expiry_of_all_commissions_of_a_lot(network):
    product(network, f"commission {OF_LOT} --expiry 2060-01-31 --serial 4")

    product(network, f"correct-lot {OF_LOT} --serial 1 --new-expiry 2061-01-31")

    (lot,) = product(network, "stock")["lots"]
    assert (lot["lot"], lot["expiry"][:10], lot["packs"]) == (LOT, "2061-01-31", 4)


def test_the_lot_number_is_enough_to_correct_the_expiry_of_packs_with_serial_numbers(network):
    said = on_screen(network, f"product correct-lot {OF_LOT} --new-expiry 2061-01-31 --node north")

    assert said.startswith("✓ All packs of this lot now expire on 2061-01-31.")
    assert product(network, f"verify {OF_LOT} --serial 3 --expiry 2061-01-31")["verdict"] == "genuine"


def test_a_commission_with_serial_numbers_is_named_by_one_of_its_packs(network):
    for command in (f"correct-lot {OF_LOT} --new-lot B-2", f"uncommission {OF_LOT}"):
        assert "add --serial with any pack" in product(network, command, 1)["hint"]


def test_both_partners_see_what_was_partly_received_or_cancelled(network):
    first = ship(network, f"{OF_LOT} --serial 1 --serial 2 --serial 3")
    product(network, f"receive {first} {OF_LOT} --serial 1 --serial 2", node="south")
    product(network, f"cancel {first}")
    second = ship(network, f"{OF_LOT} --serial 3")
    product(network, f"cancel {second}")
    product(network, f"decommission {OF_LOT} --serial 3 --how destroyed")

    for node in ("north", "south"):
        statuses = {each["shipment"]: each["status"] for each in product(network, "shipments", node=node)["shipments"]}
        assert statuses == {first: "partly-received", second: "cancelled"}
    assert product(network, f"lot {OF_LOT}")["sold_to"] == {"south": 2}
    assert history(network, 1) == ["commissioned", "shipped", "received"]
    assert history(network, 3)[-2:] == ["cancelled", "destroyed"]
    assert product(network, f"trace {OF_LOT} --serial 3", 4, "south")["code"] == "product.not_holder"


def test_a_sellers_history_ends_with_its_sale(network):
    product(network, f"pack --sscc {SSCC} {OF_LOT} --serial 1 --serial 2")
    product(network, f"receive {ship(network, f'--container {SSCC}')}", node="south")
    product(network, f"unpack --sscc {SSCC}", node="south")
    product(network, f"issue {OF_LOT} --serial 1 --ward ICU", node="south")
    product(network, f"return {OF_LOT} --serial 1", node="south")

    assert history(network, 1) == ["commissioned", "packed", "shipped", "received"]
    information = product(network, f"statement {OF_LOT} --serial 2")["information"]
    assert (information["to"], information["verdict"]) == ("south", "genuine")
    assert product(network, f"lot {OF_LOT}")["sold_to"] == {"south": 2}


def test_a_recall_of_cases_without_their_packing_events_says_so(network):
    cases = "--gtin 10614141123459 --lot C"
    product(network, f"commission {cases} --expiry 2060-01-31 --serial 1")

    assert "GTIN of a case" in network.run(*f"product recall {cases} --node north".split()).stderr


def test_the_manufacturer_is_told_that_a_member_without_a_report_is_missing_from_its_recall(network):
    product(network, f"receive {ship(network, f'{OF_LOT} --serial 1')}", node="south")
    product(network, f"recall {OF_LOT}")
    north = network.nodes["north"].supply_chain
    for worker in (north.reports, north.deliveries):
        trio.run(worker.work, trio.run(worker.pending_jobs))

    shown = network.run("product", "lot", *OF_LOT.split(), "--node", "north")

    assert [each["member"] for each in product(network, f"lot {OF_LOT}")["holders"]] == ["north"]
    assert "Only members that have reported are listed" in shown.stderr


def test_the_document_of_a_cancelled_shipment_leads_to_the_list_of_shipments(network):
    ship(network, f"{OF_LOT} --serial 1 --document PO-1")
    product(network, "cancel PO-1")

    refused = product(network, "receive PO-1", 2, "south")

    assert refused["message"] == "no shipment that is on its way has the document 'PO-1'"
    assert "product shipments" in refused["hint"]
