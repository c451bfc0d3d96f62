"""Two parents act for a child who has no key."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from node.formats.fhir.mrn import DESK_SYSTEM
from tests.support.fixtures.claiming_charts_fixtures import CHECKED, CHILDS_BIRTH, Desk
from tests.support.operated_nodes import operated

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def desk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Desk]:
    with operated(tmp_path_factory.mktemp("parents")) as network:
        network.nodes["north"].registrar.is_on = True
        made = Desk(network)
        for name in ("dad", "mum"):
            made.new_key(name)
            made(f"patient register --as {name}")
        yield made


def child_of_both(desk: Desk, number: int) -> str:
    child = desk.register(number, CHILDS_BIRTH)
    rights = f"--scope read --scope consent --until 9d {CHECKED} --yes"
    for name in ("dad", "mum"):
        desk(f"patient appoint-guardian {child} --guardian {name} {rights}")
    return child


def test_a_command_about_the_childs_research_never_changes_or_shows_the_parents(desk: Desk) -> None:
    child = child_of_both(desk, 1)
    for_child = f"--patient {child} --as dad"

    for command in ("consent research set --permission GRU", "consent research show", "treatment list"):
        assert desk.refusal(f"{command} {for_child}", 2) == "usage"
    assert desk("consent research show --patient dad --as dad")["rule"] is None
    desk("consent research set --permission GRU --patient dad --as dad")
    exclusion = desk(f"consent research end {for_child}")["exclusion"]

    assert desk("consent research show --patient dad")["rule"] is not None
    shown = desk(f"consent show {exclusion}")
    assert (shown["patient"], shown["provision"]["purposes"]) == (child, ["HRESCH"])


def test_the_end_of_a_guardianship_lists_what_it_leaves_and_the_hospital_ends_that(desk: Desk) -> None:
    child = child_of_both(desk, 2)
    for_child = f"--patient {child} --as dad"
    exclusion = desk(f"consent exclude {for_child} --emergency")["exclusion"]
    consent = desk(f"consent grant {for_child} --to south --purpose TREAT")["consent"]
    assert desk.refusal(f"consent end-exclusion {exclusion} --as-hospital", 4) == "guardian.rule_stays"

    ended = desk(f"patient end-guardianship --patient {child} --guardian dad")

    left = [*ended["still_granted"], *ended["still_excluded"]]
    assert (left[0]["consent"], left[1]["exclusion"]) == (consent, exclusion)
    for each in left:
        desk(each["end_with"].removeprefix("caretrace ").partition(" --node")[0])
    assert {desk(f"consent show {each}")["status"] for each in (consent, exclusion)} <= {"revoked", "ended"}
    proved = desk(f"audit patient {child} --prove")
    assert (proved["complete"], proved["entries"][-1]["detail"]) == (True, "signed by the hospital north")


def test_a_parent_closes_the_file_and_erases_all_but_what_is_closed_to_him(desk: Desk) -> None:
    child = child_of_both(desk, 3)
    record = desk.add_record(child)
    note = desk.network.folder / "note.txt"
    note.write_text("Not for the family")
    closed = desk(f"record add {note} --category note --sensitivity NOPAT --patient {child}")["record"]
    assert desk.refusal(f"record erase {closed} --as dad", 4) == "tx.closed_record"

    done = desk(f"patient close --patient {child} --as dad --yes")

    assert (done["erasures"], desk(f"record erasure {closed}")["status"]) == ([record], "not-requested")
    assert done["withheld"]
    line = desk(f"audit patient {child} --prove")["entries"][-1]
    assert (line["action"], line["detail"][:22]) == ("request-erasure", "signed by the guardian")


def test_a_parent_whom_an_exclusion_names_is_refused_before_the_file_is_closed(desk: Desk) -> None:
    child = child_of_both(desk, 31)
    record = desk.add_record(child)
    exclusion = desk(f"consent exclude --patient {child} --as dad --to dad --category genetics")["exclusion"]

    assert desk.refusal(f"patient close --patient {child} --as dad --yes", 4) == "consent.binds_delegate"

    assert [each["consent"] for each in desk(f"consent list --patient {child}")["consents"]] == [exclusion]
    assert desk(f"patient close --patient {child} --as mum --yes")["erasures"] == [record]


def test_a_guardian_whom_an_exclusion_names_by_a_former_did_is_refused_too(desk: Desk) -> None:
    for name in ("doc", "doc-2"):
        desk.network.ask("key", "new", name, "--kind", "practitioner", "--no-passphrase")
        desk(f"practitioner enrol {name} --role physician")
    desk("practitioner link doc-2 doc")
    child = child_of_both(desk, 33)
    desk.add_record(child)
    desk(f"patient appoint-guardian {child} --guardian doc-2 --scope read --scope consent --until 9d {CHECKED} --yes")
    exclusion = desk(f"consent exclude --patient {child} --as doc-2 --to doc --category genetics")["exclusion"]

    assert desk.refusal(f"patient close --patient {child} --as doc-2 --yes", 4) == "consent.binds_delegate"

    assert [each["consent"] for each in desk(f"consent list --patient {child}")["consents"]] == [exclusion]


def test_a_parent_whom_an_exclusion_names_can_close_a_file_that_has_nothing_to_erase(desk: Desk) -> None:
    child = child_of_both(desk, 32)
    desk(f"consent exclude --patient {child} --as dad --to dad --category genetics")

    assert desk(f"patient close --patient {child} --as dad --yes")["erasures"] == []


def test_an_objector_claims_her_file_and_closes_it_in_one_step_that_can_be_repeated(desk: Desk) -> None:
    record = desk.add_record(desk.register(4))
    desk("patient object 4")
    desk.new_key("olga")
    claimed = desk.network.run(*f"patient claim 4 --as olga {CHECKED} --yes --node north".split())
    assert "objection stays in force" in claimed.stderr
    assert desk.refusal("patient close --as olga", 2) == "usage"

    done = desk("patient close --as olga --yes")
    again = desk("patient close --as olga --yes")

    assert (done["erasures"], again) == ([record], done | {"erasures": []})
    assert desk(f"consent show {done['exclusion']}")["emergency"]


def test_an_export_covers_a_linked_chart_and_an_erasure_does_so_on_request(desk: Desk, tmp_path: Path) -> None:
    for name in ("lea", "lea-again"):
        desk.new_key(name)
        desk(f"patient register --as {name}")
    desk("patient link --with lea-again --as lea")
    record = desk.add_record("lea-again")

    exported = desk(f"patient export --as lea --out {tmp_path}")
    alone = desk("patient close --as lea --yes")
    closed = desk("patient close --as lea --yes --linked")

    assert [(each["member"], each["status"]) for each in alone["not_erased"]] == [("north", "not_requested")]
    assert [each.stem for each in tmp_path.glob("other-charts/*/records/*")] == [record]
    assert (exported["linked"][0]["trail_complete"], exported["unproved_charts"]) == (True, [])
    assert ([each["erasures"] for each in closed["linked"]], "not_erased" in closed) == ([[record]], False)


def test_each_change_of_who_controls_a_file_is_a_security_event(desk: Desk, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "caretrace.security")
    child = child_of_both(desk, 5)
    desk.new_key("una")
    for command in (
        f"patient end-guardianship --patient {child} --guardian dad",
        "patient object 5",
        "patient object 5 --withdraw",
        f"patient claim 5 --as una {CHECKED} --yes",
        f"patient move-number {DESK_SYSTEM}|5 --to mum --reason wrong --all",
        "patient forget 5",
    ):
        desk(command)

    events = [json.loads(each.message) for each in caplog.records if each.name == "caretrace.security"]
    assert [*dict.fromkeys(each["change"] for each in events if each["event"] == "file.change")] == [
        *("identity-check", "appoint-guardian", "end-guardianship", "objection", "withdraw-objection"),
        *("claim-or-recovery", "move-number", "forget"),
    ]
    assert not any(child in str(each) for each in events)


def test_a_parents_export_says_that_it_may_be_incomplete_although_nothing_is_hidden(desk: Desk, tmp_path: Path) -> None:
    child = child_of_both(desk, 40)
    desk.add_record(child)

    export = f"record export --patient {child} --as dad --purpose FAMRQT --out {tmp_path} --node north"
    done = desk.network.run(*export.split())

    assert (done.exit_code, "this list may be incomplete" in done.stderr) == (0, True), done.output
