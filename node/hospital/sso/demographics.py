"""Tells a logged-in clinician who a patient is, on the same terms as the list of that patient's records."""

from node.hospital.member.threads import in_thread
from node.hospital.services import NodeServices
from node.hospital.sso.schemas import PatientDemographics, parse_did_field
from node.hospital.sso.users import LoggedInPerson


async def find_demographics(services: NodeServices, user: LoggedInPerson, did: str) -> PatientDemographics:
    """Return what a chart's banner shows, and log that as a listing. It comes only from readable charts."""
    asked = parse_did_field(did, "patient")
    details = services.patient_details
    finder = services.ehr.matches
    matches = await in_thread(finder.known_matches, asked, reads_only=True)
    # Attack: somebody tries one MRN after the other, and so lists all patients.
    if not (readable := [each for each in (asked, *matches) if finder.may_read(user.did, each)]):
        return PatientDemographics()
    patient = readable[0]
    named, unanswered = await details.names_of([patient], user.did)
    if not named:
        return PatientDemographics(is_incomplete=bool(unanswered))
    match, *_ = await details.with_details(named, user.did)
    deaths, silent = await details.deaths(readable, user.did)
    for chart in sorted({patient, *(each for each, _, _ in deaths)}):
        await services.listing_logger.log_listing(chart, user.did)
    own = await in_thread(details.own_patient, patient, user.did)
    return PatientDemographics(
        name=match.name,
        given=own.person.given if own else "",
        family=own.person.family if own else "",
        birth_date=match.birth_date,
        sex=match.sex,
        death=max((day for _, _, day in deaths), default=None),
        is_incomplete=bool(silent),
    )
