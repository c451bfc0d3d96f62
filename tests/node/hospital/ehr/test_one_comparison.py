"""Every interface gives the same verdict on whether two names under one MRN are one person's."""

import pytest

from caretrace.keys.did import encode_did
from node.settings.config import EhrSettings
from tests.support.clinical_files import oru
from tests.support.sso_hospital import LABORATORY
from tests.support.two_ehrs import ALLERGY, in_region

pytestmark = pytest.mark.slow
NAMES = [
    # Admitted as, reported as, whether both have the national identifier, whether it is the same person.
    ("Ida Alt", "Ida Neu", False, True),
    ("Anna Maria Vogt", "Maria Vogt", False, True),
    ("Anna Maria Roth", "Anna M. Roth", False, True),
    ("Mary Ann Smith", "Mary Smith Jones", False, True),
    ("Anne-Marie Sophie Lind", "Annemarie Lind", False, True),
    ("Jürgen Kern", "JUERGEN KERN", False, True),
    ("Wei Zhang", "Zhang Wei", False, True),
    ("Katherine Moss", "Catherine Moss", True, True),
    ("Maria Rossi", "Mario Rossi", False, False),
    ("Elizabeth Hart", "Liz Hart", True, False),
    ("Jose Luis Ortega", "Jose Antonio Ortega", False, False),
    ("Thomas Berg", "Paul Thomas", False, False),
]


def store_results(site):
    # Nothing listens there: the messages go straight to the handler.
    site.start(source=EhrSettings(fhir=site.ehr.base, searches=(ALLERGY,), mllp="127.0.0.1:1", mllp_store=("ORU",)))


def pid_with_middle_name(site, mrn):
    return site.pid(mrn).replace(" ", "^", 1)


async def by_adt(site, mrn):
    await site.send("A08", pid_with_middle_name(site, mrn))
    return not site.node.ehr.index.store.is_held(site.chart(mrn))


async def by_result(site, mrn):
    result = oru(("K", 6.9, "F"), person=pid_with_middle_name(site, mrn).removeprefix("PID|1||"))
    return b"MSA|AA" in await site.node.ehr.admissions.handle_message(result)


async def by_gateway(site, mrn):
    gateway = await site.gateway()
    patient = site.ehr.resources[f"Patient/p{mrn}"]
    return (await gateway.send(LABORATORY, "PUT", f"/Patient?identifier={site.system}|{mrn}", json=patient)).is_success


async def by_import(site, mrn):
    patient = site.ehr.resources[f"Patient/p{mrn}"]
    numbers = "&".join(f"number={each['system']}|{each['value']}" for each in patient["identifier"])
    path = f"/v1/patient-numbers?patient={encode_did(site.chart(mrn))}&{numbers}"
    return await site.desk(path, people=[patient]) != "patient.unconfirmed"


async def by_ehr(site, mrn):
    await site.region.settle()
    return site.chart(mrn) not in dict(await site.node.ehr.problems())


async def by_desk(site, mrn):
    (name,) = site.ehr.resources[f"Patient/p{mrn}"]["name"]
    typed = {"number": mrn, "given": " ".join(name["given"]), "family": name["family"]}
    return await site.desk("/v1/patient-names", **typed) != "patient.unconfirmed"


@pytest.mark.parametrize("accepts", [by_adt, by_result, by_gateway, by_import, by_ehr, by_desk])
@in_region
async def test_each_interface_accepts_the_same_changes_of_a_name(north, accepts):
    store_results(north)
    if accepts is by_gateway:
        await (await north.gateway()).token(LABORATORY)
    # The desk types no national identifier.
    cases = [each for each in NAMES if not (accepts is by_desk and each[2])]
    verdicts = []
    for mrn, (admitted, reported, has_identifier, _) in enumerate(cases, 700):
        national = f"X{mrn}" if has_identifier else ""
        await north.admit(str(mrn), admitted, national=national)
        north.put_patient(str(mrn), reported, national=national)
        verdicts.append((admitted, reported, has_identifier, await accepts(north, str(mrn))))

    assert verdicts == cases


@in_region
async def test_a_result_fits_any_version_that_came_during_a_hold_once_the_desk_has_confirmed_her(north):
    store_results(north)
    await north.admit("101", "Ada Berg", "1980-04-17")
    for born in ("1980-04-05", "1980-04-06"):
        north.put_patient("101", "Ada Stein", born)
        await north.report("A08", "101")
    await north.decide("overlay", "same")

    north.put_patient("101", "Ada Stein", "1980-04-05")

    assert await by_result(north, "101")
