"""Decides whether two sets of demographics describe one person: under one MRN, or at two hospitals. Pure.

* ``compare`` is for one MRN. It assumes the same person, unless a trait differs that a person keeps for life. So a new
  family name or address is no conflict.
* ``grade_match`` is for two charts. It needs evidence: a ``match`` takes an identifier, the birth date and the given
  name, or a desk's confirmation. For a newborn without one, family name and sex stand in. With less, it is at most
  ``possible``.

A trait that one side lacks neither agrees nor differs. Callers first blank the *placeholders*, such as "John Doe".
docs/rules/identity.md has these rules for integrators.
"""

import re
from collections.abc import Collection
from typing import Literal, NamedTuple

from msgspec.structs import replace

from node.formats.fhir.patient_matching import KEPT_MAX, DeletablePart, Demographics, is_within_edits, name_tokens

LinkGrade = Literal["match", "possible", "distinct", "ended"]
"""One person, perhaps one person, two people; or one chart has lost its MRNs to another."""
# These texts are stored in links, and sent to other hospitals.
Trait = Literal["given name", "family name", "birth date", "birth order", "national identifier", "address", "MRN"]

# Words in the name of a patient whom nobody has identified, and in the given name of a newborn who has none yet.
_UNIDENTIFIED = frozenset({"unknown", "unidentified", "unk", "trauma", "anonymous", "unbekannt", "notfall", "nn"})
_UNNAMED = frozenset({"baby", "newborn", "infant", "twin", "male", "female", "bb", "bg"}) | frozenset(
    {"neugeborenes", "säugling", "zwilling", "junge", "knabe", "mädchen", "männlich", "weiblich"}
)
_NO_HOME = frozenset({"unknown", "unk", "homeless", "fixed", "nfa", "zz", "unbekannt", "ofw", "wohnsitz", "obdachlos"})
"""Words of addresses that many patients share, such as "No fixed abode, ZZ99 3VZ"."""
# A birth date up to this day stands for an unknown one.
_LAST_PLACEHOLDER_DAY = "1901-01-01"


def is_late(time_s: int, newest_s: int) -> bool:
    """Tell whether a sender's word is older than the newest known one. Without a time (0), it counts as current."""
    return 0 < time_s < newest_s


def _words_in(text: str) -> set[str]:
    return {*re.findall(r"[^\W\d_]+", text.casefold().replace(".", ""))}


def without_placeholders(person: Demographics, placeholder_names: Collection[str] = ()) -> Demographics:
    """Blank the parts that only stand in for unknown ones. An unidentified patient's birth date is an estimate."""
    words = _words_in(person.name)
    aliases = filter(None, map(_words_in, ("John Doe", "Jane Doe", *placeholder_names)))
    if words & _UNIDENTIFIED or any(each <= words for each in aliases):
        return replace(person, given="", family="", birth_date="")
    # Newborns are also called after their mothers, such as Wendysgirl.
    is_unnamed = any(each in _UNNAMED or each.endswith(("girl", "boy")) for each in _words_in(person.given))
    return replace(
        person,
        given="" if is_unnamed else person.given,
        birth_date=person.birth_date if person.birth_date > _LAST_PLACEHOLDER_DAY else "",
    )


def _same_given_name(one: Demographics, other: Demographics) -> bool | None:
    """Compare all given names. Some may be left out or abbreviated, and the family name may come first."""
    return one.has_name_of(other) if name_tokens(one.given) and name_tokens(other.given) else None


def _is_swapped(one: Demographics, other: Demographics) -> bool:
    return {*name_tokens(one.name)} == {*name_tokens(other.name)} != set()


def compare_traits(one: Demographics, other: Demographics) -> dict[Trait, bool]:
    """Return, for each trait that both have, whether it agrees. A year agrees with each of its days."""
    found: dict[Trait, bool | None] = {"given name": _same_given_name(one, other)}
    if one.family and other.family:
        found["family name"] = not one.family_tokens.isdisjoint(other.family_tokens) or _is_swapped(one, other)
    if one.birth_date and other.birth_date:
        found["birth date"] = one.birth_date[: len(other.birth_date)] == other.birth_date[: len(one.birth_date)]
    exact: dict[Trait, tuple[str, str]] = {
        "birth order": (one.birth_order, other.birth_order),
        "national identifier": (normalise_identifier(one.national_id), normalise_identifier(other.national_id)),
        "address": (normalise_identifier(one.address), normalise_identifier(other.address)),
    }
    found |= {trait: first == second for trait, (first, second) in exact.items() if first and second}
    return {trait: agrees for trait, agrees in found.items() if agrees is not None}


def normalise_identifier(text: str) -> str:
    """Return an identifier without letter case and separators."""
    return re.sub(r"[\W_]", "", text.casefold())


def conflicting_traits(one: Demographics, other: Demographics) -> list[Trait]:
    """Return the traits that differ, of those that a person keeps for life."""
    lasting: tuple[Trait, ...] = ("given name", "birth date", "birth order", "national identifier")
    compared = compare_traits(one, other)
    return [trait for trait in lasting if compared.get(trait) is False]


class Comparison(NamedTuple):
    """Whether a report under an MRN is about its patient. A ``correction`` mends one typing error in ``traits``."""

    verdict: Literal["same", "correction", "different"]
    traits: tuple[Trait, ...] = ()

    @property
    def conflicts(self) -> list[str]:
        """The traits that differ, as refusals name them."""
        return ["name" if each == "given name" else each for each in self.traits]


def compare(known: Demographics, reported: Demographics, baseline: Demographics | None = None) -> Comparison:
    """Compare a report with the patient of its MRN. Every interface decides by this, and only reacts differently.

    ``baseline`` has the first real value of each trait. Corrections count from it, so that they cannot add up to
    another person.
    """
    baseline = known if baseline is None else baseline
    current = known if name_tokens(known.given) else baseline
    agreeing = compare_traits(current, reported)
    traits = conflicting_traits(replace(baseline, given=""), reported)
    if "birth date" in traits and reported.birth_date == known.birth_date:
        traits.remove("birth date")
    # A given name that differs from the current one conflicts, unless the baseline has that name, or none.
    if agreeing.get("given name") is False and name_tokens(baseline.given) not in ([], name_tokens(reported.given)):
        traits.insert(0, "given name")
    if not traits:
        return Comparison("same")
    if traits == ["birth date"]:
        is_typo = is_mistyped_date(baseline.birth_date, reported.birth_date)
    elif traits == ["given name"]:
        # Maria and Mario may be twins. Only the national identifier tells.
        is_identified = bool(agreeing.get("national identifier") and agreeing.get("birth date"))
        is_typo = is_identified and all(_is_misspelt(each.given, reported.given) for each in (baseline, current))
    else:
        is_typo = False
    has_other_family = compare_traits(known, reported).get("family name") is False
    return Comparison("correction" if is_typo and not has_other_family else "different", tuple(traits))


def _is_misspelt(one: str, other: str) -> bool:
    """Tell whether the given names that both have differ in at most one letter."""
    pairs = [pair for pair in zip(name_tokens(one), name_tokens(other), strict=False) if pair[0] != pair[1]]
    return len(pairs) <= 1 and all(is_within_edits(*pair, 1) for pair in pairs)


def mistyped_date_variants(date: str) -> list[str]:
    """Return a date, and those with another day, another month, or both swapped."""
    if len(parts := date.split("-")) != 3:
        return [date]
    year, month, day = parts
    days = (f"{month}-{each:02}" for each in range(1, 32))
    months = (f"{each:02}-{day}" for each in range(1, 13))
    return [date, *(f"{year}-{each}" for each in (f"{day}-{month}", *days, *months))]


def is_mistyped_date(one: str, other: str) -> bool:
    """Tell whether two dates differ in one component, or in swapped day and month."""
    first = one.split("-")
    second = other.split("-")
    if not len(first) == len(second) == 3:
        return False
    return sum(a != b for a, b in zip(first, second, strict=True)) == 1 or first == [second[0], second[2], second[1]]


def fill_missing_traits(current: Demographics, new: Demographics) -> Demographics:
    """Return the lasting traits of ``current``, with those of ``new`` where it has none."""
    return Demographics(
        given=current.given if name_tokens(current.given) else new.given,
        birth_date=new.birth_date if new.birth_date.startswith(current.birth_date) else current.birth_date,
        birth_order=current.birth_order or new.birth_order,
        national_id=current.national_id or new.national_id,
    )


def apply_demographics_update(
    current: Demographics, new: Demographics, deleted: frozenset[DeletablePart] = frozenset()
) -> Demographics:
    """Return demographics after an accepted update. The replaced name and birth date still find the patient."""
    person = replace(current.without(deleted), former=(), earlier=()).updated(new)
    # "Baby Girl" has no tokens, and is replaced only by a name.
    person = replace(person, given=person.given or (current.given if new.family in ("", current.family) else ""))
    former = (each for each in (*current.former, *person.former) if each != person.family)
    # A version is given name, family name and birth date. One without a birth date is not kept.
    earlier = (each for each in (*current.earlier, current.version, *new.earlier) if each != person.version and each[2])
    return replace(person, former=(*dict.fromkeys(former),)[-KEPT_MAX:], earlier=(*dict.fromkeys(earlier),)[-KEPT_MAX:])


class MatchResult(NamedTuple):
    """How two hospitals' patients compare. ``grade`` is None if nothing suggests that they are one person."""

    grade: Literal["match", "possible"] | None
    traits: dict[Trait, bool]


def grade_match(
    one: Demographics, other: Demographics, *, has_mrn: bool = False, is_confirmed: bool = False
) -> MatchResult:
    """Grade two patients without placeholders. Name and birth date alone never give a match.

    ``has_mrn``: one hospital has the other's MRN. ``is_confirmed``: a registration desk has identified the person,
    which waives one difference, unless it is in the national identifier.
    """
    traits = compare_traits(one, other)
    conflicts = conflicting_traits(one, other)
    # Two hospitals often spell a middle name differently. Twins are told apart by the identifier, or by the desk.
    if "given name" in conflicts and name_tokens(one.given)[0] == name_tokens(other.given)[0]:
        conflicts.remove("given name")
    has_given_name = "given name" in traits and "given name" not in conflicts
    if has_mrn:
        traits["MRN"] = True
    if is_confirmed:
        is_waived = len(conflicts) <= 1 and "national identifier" not in conflicts
        return MatchResult("match" if is_waived else "possible", traits)
    has_identifier = has_mrn or traits.get("national identifier", False)
    has_birth = one.birth_date == other.birth_date and one.birth_date.count("-") == 2
    if has_identifier and has_birth and has_given_name and not conflicts:
        return MatchResult("match", traits)
    # A newborn may carry her mother's identifier. ``may_share_identifier`` leaves that case to the desk.
    is_unnamed_alike = "given name" not in traits and traits.get("family name") and one.sex == other.sex != ""
    if traits.get("national identifier") and has_birth and is_unnamed_alike and not conflicts:
        return MatchResult("match", traits)
    # She may have married. Twins share an address too, so it stands in for nothing else.
    has_home = traits.get("address") and _is_full_address(one.address)
    if has_home and has_birth and traits.get("given name") and not conflicts:
        return MatchResult("possible", traits)
    # A newborn may have no given name yet. Twins share all the rest, so only a desk can tell.
    if "given name" not in traits and has_birth and (has_home or traits.get("family name")) and not conflicts:
        return MatchResult("possible", traits)
    has_name = has_given_name and traits.get("family name", False)
    return MatchResult("possible" if has_name + has_birth + has_identifier >= 2 else None, traits)


def may_share_identifier(person: Demographics, other: Demographics, age: int) -> bool:
    """Tell whether another patient with a person's national identifier may be a newborn's mother, or her twin."""
    return not name_tokens(person.given) or (age < 1 and person.birth_date == other.birth_date)


def _is_full_address(address: str) -> bool:
    """Tell whether an address has a street, a place, and a house number or a postal code."""
    street, _, place = address.rpartition(",")
    has_number = any(each.isdecimal() for each in address)
    return bool(_words_in(street) and place and has_number) and _NO_HOME.isdisjoint(_words_in(address))
