"""The habits of a hospital make no cases, and do not hide those that matter."""

from dataclasses import replace
from datetime import date

from node.hospital.access_log.anomaly_rules import NormalisedDemographics, StaffMember
from node.hospital.access_log.cases import AccessFeatures, CareRelationship, find_privacy_cases


def look(
    who: str,
    patient: str,
    tie: CareRelationship = CareRelationship.TREATS,
    role: str = "",
    kinship: tuple[str, ...] = (),
) -> AccessFeatures:
    """A look by somebody whose id begins with their department."""
    return AccessFeatures(
        staff_member=StaffMember(who, NormalisedDemographics(), is_listed=True),
        group=who.partition(" ")[0],
        role=role,
        patient=patient,
        traits=NormalisedDemographics(),
        relationship=tie,
        kinship=kinship,
        day=date(2026, 11, 3),
        is_night=False,
        accesses=3,
        is_unlisted=False,
    )


def wards(count: int, people: int, patients: int, role: str, job: str = "") -> list[AccessFeatures]:
    """The looks of some people on each ward, each at some of its 40 patients."""
    return [
        look(f"ward{ward} {job or role}{person}", f"{ward}-{(person * patients + at) % 40}", role=role)
        for ward in range(count)
        for person in range(people)
        for at in range(patients)
    ]


def cases_in(looks: list[AccessFeatures]) -> list[tuple[str, set[str]]]:
    return [
        (case.kind, {looks[at].staff_member.id for at in case.reasons_by_access})
        for case in find_privacy_cases(looks).cases
    ]


def test_physicians_are_not_compared_with_nurses_also_where_they_are_few() -> None:
    busy_nurse = [look("ward0 busy", f"0-{at}", role="nurse") for at in range(30)]

    for physicians in (2, 6):
        looks = wards(4, 24, 5, "nurse") + wards(4, physicians, 30, "physician") + busy_nurse
        assert cases_in(looks) == [("many-patients", {"ward0 busy"})]


def test_if_many_stand_out_by_little_only_a_few_of_them_are_cases() -> None:
    far_more = [look("ward0 busy", f"{at // 40}-{at % 40}") for at in range(100)]

    cases = cases_in(wards(10, 24, 5, "", "nurse") + wards(10, 4, 19, "", "physician") + far_more)

    assert cases[0] == ("many-patients", {"ward0 busy"})
    assert len(cases) < 15


def test_calls_to_former_patients_do_not_excuse_a_look_at_a_colleague_elsewhere() -> None:
    former = [
        look(f"ward0 nurse{at % 24}", f"former-{at}", CareRelationship.TREATS_AT_ANOTHER_TIME, "nurse")
        for at in range(24)
    ]
    staff = [look("ward1 nurse0", f"1-{at}", role="nurse", kinship=("colleague",)) for at in range(40)]
    curious = look("ward0 nurse1", "1-0", CareRelationship.OTHER_DEPARTMENT, "nurse", ("colleague",))

    looks = [*wards(4, 24, 5, "nurse"), *former, *staff, curious]

    assert ("colleague", {"ward0 nurse1"}) in cases_in(looks)


def test_somebody_who_barely_stands_out_still_counts_in_a_crowd() -> None:
    consults = [look("ward0 nurse0", f"1-{at}", CareRelationship.OTHER_DEPARTMENT, "nurse") for at in range(4)]
    crowd = [look(f"ward0 nurse{at}", "2-0", CareRelationship.OTHER_DEPARTMENT, "nurse") for at in range(5)]

    cases = cases_in(wards(4, 24, 5, "nurse") + consults + crowd)

    assert ("many-people", {each.staff_member.id for each in crowd}) in cases


def test_a_service_may_look_at_a_colleague_but_not_at_length() -> None:
    bills = [
        look(f"billing clerk{at % 8}", f"{at // 40}-{at % 40}", CareRelationship.OTHER_DEPARTMENT) for at in range(160)
    ]
    short = look("billing clerk0", "colleague", CareRelationship.OTHER_DEPARTMENT, kinship=("colleague",))
    looks = wards(4, 24, 5, "nurse") + bills

    assert cases_in([*looks, short]) == []
    assert cases_in([*looks, replace(short, accesses=20)]) == [("colleague", {"billing clerk0"})]
