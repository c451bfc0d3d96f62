"""Which pairs of DIDs the privacy officer is asked about."""

import pytest

from caretrace.protocol.people import FORMER_DIDS_MAX
from node.hospital.people.staff_duplicates import StaffIdentity, find_possible_duplicates


def staff(did, name="", *fhir_users, revoked=False, linked="", different="", mapped=""):
    """A DID is one letter here."""

    def dids(letters):
        return frozenset(each.encode() for each in letters)

    return StaffIdentity(
        did=did.encode(),
        name=name,
        fhir_users=fhir_users,
        is_revoked=revoked,
        linked=dids(linked),
        different=dids(different),
        mapped_from=dids(mapped),
    )


def pairs(people):
    return {(newer + older).decode(): reasons for (newer, older), reasons in find_possible_duplicates(people).items()}


# The staff, the newest first, and the pairs with their reasons.
CASES = {
    "a name in another form": ([staff("b", "EX, Éric"), staff("a", "Dr. Eric Ex")], {"ba": ["name"]}),
    "other names": ([staff("b", "Eric Ex"), staff("a", "Erica Ex")], {}),
    "names that are only a title": ([staff("b", "DR"), staff("a", "Dr")], {"ba": ["name"]}),
    "no names": ([staff("b"), staff("a")], {}),
    "all reasons": (
        [staff("b", "Eric", "17", mapped="a"), staff("a", "Eric", "17")],
        {"ba": ["mapped", "fhir-user", "name"]},
    ),
    "mapped from somebody who has moved away": ([staff("b", mapped="x")], {}),
    "linked": ([staff("b", "Eric", linked="a"), staff("a", "Eric", linked="b")], {}),
    "linked in one direction": ([staff("b", "Eric", linked="a"), staff("a", "Eric")], {"ba": ["name"]}),
    "linked with somebody who has moved away": ([staff("b", "Eric", linked="x"), staff("a", "Eric")], {"ba": ["name"]}),
    "only the older names the newer": ([staff("b", "Eric"), staff("a", "Eric", linked="b")], {"ba": ["name"]}),
    "declared different from one of two linked ones": (
        [staff("c", "Eric", different="a"), staff("b", "Eric", linked="a"), staff("a", "Eric", linked="b")],
        {},
    ),
    "declared different": ([staff("b", "Eric", different="a"), staff("a", "Eric", different="b")], {}),
    "one is revoked": ([staff("b", "Eric"), staff("a", "Eric", revoked=True)], {"ba": ["name"]}),
    "both are revoked": ([staff("b", "Eric", revoked=True), staff("a", "Eric", revoked=True)], {}),
    "a third key beside two linked ones": (
        [staff("c", "Eric"), staff("b", "Eric", linked="a"), staff("a", "Eric", linked="b")],
        {"cb": ["name"]},
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_which_pairs_are_undecided(case):
    people, expected = CASES[case]

    assert pairs(people) == expected


@pytest.mark.parametrize(("count", "is_clue"), [(FORMER_DIDS_MAX + 1, True), (FORMER_DIDS_MAX + 2, False)])
def test_a_fhir_user_of_more_accounts_than_one_person_can_have_is_no_clue(count, is_clue):
    assert bool(pairs([staff(f"{number},", "", "unknown") for number in range(count)])) == is_clue


def test_the_pairs_of_a_common_name_grow_no_faster_than_the_staff():
    assert len(pairs([staff(f"{number},", "Nurse") for number in range(100)])) <= 100 * FORMER_DIDS_MAX
