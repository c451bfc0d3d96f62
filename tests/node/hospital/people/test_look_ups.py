"""Each look-up of a person is in the search log with who asked, and under the limits of searches."""

from datetime import date

import pytest

from caretrace.keys.did import encode_did
from node.hospital.people import search_quotas
from node.hospital.people.search_log import PatientSearchLog, SearchLogError
from node.servers.gateway.token_socket import QUEUE_S
from tests.support.two_ehrs import in_region

pytestmark = pytest.mark.slow


def logged(site):
    return [*site.node.patient_search.search_log.read(date.min, date.max)][::-1]


@in_region
async def test_identifiers_are_logged_once_and_limited_except_for_a_clinicians_patients(north, monkeypatch):
    monkeypatch.setattr(search_quotas, "NUMBERS_PER_HOUR", 2)
    monkeypatch.setattr(search_quotas, "_HOUR_MS", 1 << 60)  # The counts would begin again at a full hour.
    await north.register_with_key("101", "Ada Berg")
    await north.admit("104", "Bruno Klee")
    gateway = await north.gateway()
    await north.see("104")
    await north.admit("105", "Cleo Dunn")
    before = len(logged(north))

    async def look_up(mrn):
        query = {"sourceIdentifier": f"{north.system}|{mrn}"}
        return await gateway.send("ito", "GET", "/Patient/$ihe-pix", params=query)

    responses = [await look_up(each) for each in ("101", "101", "102", "103", "105")]

    assert [each.status_code for each in responses] == [200, 200, 404, 429, 200]
    assert int(responses[3].headers["retry-after"]) > QUEUE_S, "otherwise the gateway keeps asking its node"
    entries = logged(north)[before:]
    assert [(each.number[-3:], len(each.found)) for each in entries] == [("101", 1), ("102", 0), ("105", 1)]
    assert all(each.who.startswith("did:") for each in entries)


@in_region
async def test_both_hospitals_log_who_has_asked_at_the_desk(north, south):
    await north.admit("101", "Ada Berg", national="X123")
    await south.admit("901", "Ada Berg", national="X123")

    await south.desk(
        "/v1/patient-files/discoveries", patient=encode_did(south.chart("901")), member="north", by="Carla"
    )

    assert [(each.who, each.member) for each in (*logged(south), *logged(north))] == [
        ("Carla", "south"),
        ("desk: Carla", "south"),
    ]


@in_region
async def test_without_a_search_log_a_clinician_reaches_only_charts_that_they_may_read(north, monkeypatch, caplog):
    def fail(*_):
        raise SearchLogError("the disk is full")

    await north.register_with_key("101", "Ada Berg")
    for mrn, name in (("104", "Bruno Klee"), ("105", "Cleo Dunn")):
        await north.admit(mrn, name)
    await north.see("104")
    monkeypatch.setattr(PatientSearchLog, "add", fail)

    assert [await north.see(each) for each in ("105", "101")] == [[], 503]
    assert "is not logged: the disk is full" in caplog.text
