"""Tells a logged-in clinician who a patient is, on the same terms as the list of that patient's records."""

from node.hospital.member.threads import in_thread
from node.hospital.people.patient_search import is_clinician
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import PatientDemographics, parse_did_field
from node.hospital.sso.users import LoggedInPerson
from node.ledger.views.access import PractitionerAccess


async def find_demographics(services: NodeServices, who: LoggedInPerson, did: str) -> PatientDemographics:
    """Return what a chart's banner shows, and log that as a listing. Without access to the chart, it is empty."""
    patient, search = parse_did_field(did, "patient"), services.patient_search
    access = PractitionerAccess(services.ledger.state, who.did, who.person, patient, services.wall_ms())
    # Attack: somebody tries one MRN after the other, and so lists all patients.
    if not is_clinician(who.person) or not access.is_under_way:
        return PatientDemographics()
    named, unanswered = await search.names_of([patient], who.did)
    if not named:
        return PatientDemographics(is_incomplete=bool(unanswered))
    await services.listings.log_listing(patient, who.did)
    (match, *_), deaths = await search.with_details(named, who.did), await search.deaths([patient], who.did)
    own = await in_thread(search.names.by_did, patient)
    return PatientDemographics(
        name=match.name,
        given=own.person.given if own else "",
        family=own.person.family if own else "",
        birth_date=match.birth_date,
        sex=match.sex,
        death=max((day for _, _, day in deaths), default=None),
    )
