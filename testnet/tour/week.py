"""The week of the test people, which fills the pages. The tour simulates it when its page is first opened.

Records and the hospital's access log are about earlier days. Everything on the ledger has the time at which it really
happened. A chapter can run again after it has failed halfway.
"""

import json
from collections.abc import Callable
from datetime import date, timedelta

from msgspec import Struct

from caretrace.keys.private_file import write_private
from cli.settings_file import SettingPath, with_settings
from node.settings.home import Home
from testnet.actors import Persona
from testnet.histories.ccda import summary_document
from testnet.histories.hl7 import visit_messages
from testnet.medicine import CATALOG, SampleLot
from testnet.people import PATIENT_MRN, mrn_system_of
from testnet.pilot.network import complete_pilot
from testnet.studies import UNIVERSITY_STUDY, SampleStudies
from testnet.tour import chart, ward_log
from testnet.tour.cast import PATIENT, PHARMACIST, PHYSICIAN, RESCUER, VISITOR, TourActors
from testnet.tour.process import tour_folder
from testnet.tour.request import send_and_answer_complaint

_CONSENT_LASTS = timedelta(days=180)
_SOURCE = "test-ehr"
_LOG_COLUMNS = {"time": "time", "patient": "patient", "who": "login", "name": "name", "role": "role", "what": "what"}


class SampleWeek(Struct):
    """The week's last day, and the barcodes of a ``genuine`` and a ``recalled`` pack on the pharmacy's shelf."""

    today: date
    packs: dict[str, str] = {}


def people(actors: TourActors, _week: SampleWeek) -> None:
    """Enrol two more physicians and a pharmacist."""
    for person in (VISITOR, RESCUER, PHARMACIST):
        actors.enrol(person)
        actors.run(actors.place(person.hospital), "staff", "name", person.key, person.name)


def records(actors: TourActors, week: SampleWeek) -> None:
    """Add a stay at the patient's hospital, and visits to her physician's clinic, which she permits to add them."""
    complete_pilot(actors.cluster, lambda _: None)  # The demo leaves this to the first visitor, and so ends sooner.
    clinic = actors.place(PHYSICIAN.hospital)
    patient = actors.client(PATIENT)
    rules = [each.provision for each in patient.consents.of_patient() if each.status == "active"]
    may_add = any(clinic.name in each.members and "correct" in each.actions for each in rules)
    if not may_add and clinic != actors.place(PATIENT.hospital):
        patient.consents.grant(to=clinic.name, purposes="TREAT", actions="correct", until=_CONSENT_LASTS)
    stay = chart.inpatient_stay(week.today)
    mrn_system = mrn_system_of(actors.cluster)
    files = (
        (PATIENT, "stay.hl7", "".join(visit_messages(chart.IVES, stay))),
        (PATIENT, "discharge.xml", summary_document(chart.IVES, stay)),
        (PATIENT, "follow-up.json", json.dumps(chart.follow_up_bundle(week.today, mrn_system))),
        (PHYSICIAN, "clinic.json", json.dumps(chart.clinic_visits_bundle(week.today, mrn_system))),
    )
    for person, name, content in files:
        whose = ("--patient", PATIENT.key, "--confirm", PATIENT_MRN)
        actors.run(actors.place(person.hospital), "record", "import", _write(actors, name, content), *whose)


def own_log(actors: TourActors, week: SampleWeek) -> None:
    """Import the access log of the hospital's EHR, and the tables that the privacy officer needs."""
    place = actors.place(PATIENT.hospital)
    file = Home(place.home).config_file
    source = {"system": mrn_system_of(actors.cluster), "silent_hours": 0, "columns": _LOG_COLUMNS}
    settings: dict[SettingPath, object] = {("log_sources", _SOURCE, name): value for name, value in source.items()}
    running = file.read_text("utf-8")
    write_private(file, with_settings(running, settings).encode(), replace=True)
    try:
        log = _write(actors, "log.csv", ward_log.access_log_csv(week.today))
        actors.run(place, "audit", "import", log, "--source", _SOURCE)
        for name, table in ward_log.privacy_officer_tables_csv(week.today).items():
            actors.run(place, "officer", "import", name, _write(actors, f"{name}.csv", table), "--source", _SOURCE)
    finally:
        # Only the commands need the source. The node would ask for a restart.
        write_private(file, running.encode(), replace=True)


def consent(actors: TourActors, _week: SampleWeek) -> None:
    """Have the patient permit her physician to read, and have him read."""
    if not actors.consents_for(PHYSICIAN):
        actors.client(PATIENT).consents.grant(to=PHYSICIAN.key, purposes="TREAT", until=_CONSENT_LASTS)
    _read_newest(actors, PHYSICIAN, {"laboratory": 3, "medication": 1}, purpose="TREAT")


def emergency(actors: TourActors, _week: SampleWeek) -> None:
    """Have a physician of another hospital read without a consent."""
    justification = "Fainted at the railway station and is confused. I need her allergies and medicines."
    opened = actors.client(RESCUER).emergencies.open(PATIENT.key, reason="OVRER", words=justification)
    _read_newest(actors, RESCUER, {"allergy": 2, "medication": 2}, case=opened.id)


def recall(actors: TourActors, week: SampleWeek) -> None:
    """Have a hospital make two lots for the pharmacy, and recall one after the patient has got a pack of it."""
    lots = {"genuine": SampleLot(actors), "recalled": SampleLot(actors)}
    actors.run(actors.place(PHARMACIST.hospital), "product", "import", _write(actors, "products.csv", CATALOG))
    for lot in lots.values():
        lot.deliver()
    lots["recalled"].dispense(PATIENT)
    lots["recalled"].recall()
    week.packs = {kind: lot.barcode(lot.serials[0]) for kind, lot in lots.items()}


def study(actors: TourActors, _week: SampleWeek) -> None:
    """Have an ethics board approve a study, which the patient can join."""
    SampleStudies(actors.cluster).open(UNIVERSITY_STUDY)


def request(actors: TourActors, _week: SampleWeek) -> None:
    """Have the patient ask her hospital about the emergency, and have its officer answer."""
    send_and_answer_complaint(actors)


# A function's name is also the chapter's name in the saved state, and in the words (``tour.chapter.NAME``).
CHAPTERS: dict[str, Callable[[TourActors, SampleWeek], None]] = {
    chapter.__name__: chapter for chapter in (people, records, own_log, consent, emergency, request, study, recall)
}


def _write(actors: TourActors, name: str, content: str) -> str:
    path = tour_folder(actors.cluster) / name
    path.write_text(content, encoding="utf-8")
    return str(path)


def _read_newest(
    actors: TourActors,
    reader: Persona,
    counts: dict[str, int],
    *,
    purpose: str | None = None,
    case: str | None = None,
) -> None:
    """Read the newest records of some categories that the patient's own hospital holds."""
    holder = actors.place(PATIENT.hospital).name
    held = [each for each in actors.client(PATIENT).records.of_patient() if each.custodian == holder]
    client = actors.client(reader)
    for category, count in counts.items():
        for record in [each.record for each in held if each.category == category][:count]:
            client.records.read(record, purpose=purpose, case=case)
