"""Generated histories are repeatable, varied and valid FHIR, and the pilot has the settings that ``setup`` writes."""

from datetime import date

import pytest

from node.formats.fhir.patient_matching import demographics_of
from node.settings.home import Home, load_config
from testnet.histories.fhir import patient_resource, visit_updates
from testnet.histories.generator import generate_history, generate_person
from testnet.histories.hl7 import adt_messages
from testnet.histories.model import NATIONAL_SYSTEM, NORTH, ZONE, Culture, ImagingReport, Panel
from testnet.lifecycle import create_network
from testnet.pilot.network import configure_pilot
from tests.support.fhir_profiles import faults
from tests.support.running_network import RunningNetwork, base_port

TODAY = date(2026, 12, 31)


def test_a_seed_gives_one_history_and_a_person_of_its_own():
    assert generate_history(7, TODAY) == generate_history(7, TODAY) != generate_history(8, TODAY)
    assert len({generate_person(seed).national_id for seed in range(500)}) == 500


def test_the_feed_and_the_ehr_give_an_address_for_the_activation_letter():
    history = generate_history(7, TODAY)

    admission, *_ = adt_messages(history.person, history.visits[0])

    (pid,) = (each.split("|") for each in admission.split("\r") if each.startswith("PID|"))
    assert pid[11] == "8 Damson Lane^^London"
    assert demographics_of([patient_resource(history.person, NORTH)]).address == "8 Damson Lane, London"


def test_ten_histories_have_each_kind_of_event():
    visits = [visit for seed in range(10) for visit in generate_history(seed, TODAY).visits]
    summaries = [visit.summary for visit in visits if visit.summary]

    versions = {(type(report), report.status) for visit in visits for report in visit.reports}
    assert versions >= {(Panel, "corrected"), *((kind, "preliminary") for kind in (Panel, Culture, ImagingReport))}
    assert any(visit.alerts for visit in visits)
    assert any(visit.ward_orders for visit in visits)
    assert any(each.allergies and each.stopped for each in summaries)
    assert any("We stopped" in each.letter and not each.stopped for each in summaries)


@pytest.mark.slow
def test_a_history_is_valid_r4():
    history = generate_history(1, TODAY)
    resources = [each for visit in history.visits for update in visit_updates(history, visit) for each in update]

    assert [fault for each in resources for fault in faults(each)] == []


@pytest.mark.slow
def test_north_has_the_settings_that_setup_writes(tmp_path):
    cluster = create_network(tmp_path / "net", 4, base_port(), has_gateways=True, is_pilot=True)
    north = cluster.place("north")
    home = Home(north.home)
    untouched = home.config_file.read_text()
    configure_pilot(cluster, has_patients=False)
    of_the_pilot = load_config(home, {})
    home.config_file.write_text(untouched)
    answers = (
        f"--mllp {north.mllp} --number-system {NORTH.mrn_system} --mllp-authority NORTH --without-key yes "
        f"--partners east,south,west --national-system {NATIONAL_SYSTEM} --national-authority NHS "
        f"--time-zone {ZONE} --sender-categories LAB=laboratory,RIS=imaging"
    )

    RunningNetwork(cluster.folder).ask("setup", "hl7", "--home", str(north.home), *answers.split())

    assert load_config(home, {}) == of_the_pilot
