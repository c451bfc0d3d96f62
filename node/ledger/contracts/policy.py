"""Decides whether a patient's consents permit something, and by which provision (docs/spec/contracts/decision.md).

The decision reads no state. ``node.ledger.contracts.access_decisions`` finds the consents for it.

A consent is a tree of *provisions*, each of which permits or denies (``consent`` explains grants and exclusions). A
record is decided twice. The ledger knows only its public description. A *holder*, a member that has the record, knows
more ``RecordFacts`` and decides again, never less strictly.

* A *label* is a sensitive topic or a level of confidentiality. The ledger knows it only by *tags*, which are keyed for
  each patient. A *mark* is a special tag that says under which hospital's key the others were made.
* An *aspect* is one of a record's categories together with one of its labels. A denial of any aspect denies the record.
* A declared treatment arrives as a grant with the id ``BY_TREATMENT``. ``BY_CLAIM`` is the id for a legal claim.

``evaluate_consents`` and ``decide_emergency`` are ledger rules: their results change only with a protocol version.
``decide_as_holder``, ``PolicyRequest.at_holder`` and the explanations at the end are not.
"""

from collections.abc import Container, Iterable, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Literal

import msgspec
from msgspec.structs import replace

from caretrace.protocol.codes import covers, purposes_above
from caretrace.protocol.consent import Provision, format_day_number
from caretrace.protocol.ids import IdKind
from caretrace.protocol.treatment import BY_CLAIM, BY_TREATMENT
from node.ledger.contracts.entries import ConsentEntry

# --- Aspects of a record ----------------------------------------------------------------------------------------------
# Consents have to permit each combination of a record's categories and labels.


class RecordFacts(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """All known facts about a record that consents can refer to.

    Attributes:
        categories: all its categories.
        labels: for each of its labels, the tags with which a rule may name it; empty without labels.
        days: its earliest and its latest day (20261103).
        together: its wholes and parts with all their versions, such as the text of a letter. The ledger has none.
        doubtful: those in ``together`` that only may belong to it, because this member has lost their links.
        suspected: the tags of narrower labels that it may deserve, because its own label is general.
        is_partial: this member does not hold the record, so its holders may know more.
        marks: the marks of the hospital keys with which it is labelled. The ledger does not use them.
        incidental: those ``categories`` that a grant or an emergency need not name, although their denial counts.
            The ledger has none.
    """

    categories: tuple[str, ...]
    labels: tuple[tuple[bytes, ...], ...]
    days: tuple[int, int]
    together: tuple[bytes, ...] = ()
    doubtful: tuple[bytes, ...] = ()
    suspected: tuple[bytes, ...] = ()
    is_partial: bool = False
    marks: tuple[bytes, ...] = ()
    incidental: tuple[str, ...] = ()

    @property
    def required_categories(self) -> set[str]:
        """The categories that are not incidental."""
        return {*self.categories}.difference(self.incidental)

    def without_uncertain_links(self) -> RecordFacts:
        """Return the facts with only the wholes and parts that are certain."""
        return replace(self, together=tuple(each for each in self.together if each not in self.doubtful), doubtful=())


class CategoryLabelMask:
    """The aspects of a record as a bit mask: each category together with each label, and the record as a whole.

    So one comparison with a provision is enough to find all matching aspects.

    Attack: a record with all categories and many labels, about which a block would need a hundred decisions.

    Attributes:
        all: all bits.
        whole: the bit of the record as a whole: its main category with all its tags.
        required: the bits that a grant must permit.
        categories: all categories of the record.
        days: its earliest and its latest day. For the record as a whole, use the days of the request.
    """

    __slots__ = ("_marks", "_of_category", "_of_tag", "all", "categories", "days", "required", "whole")

    def __init__(self, facts: RecordFacts, category: str, tags: tuple[bytes, ...]) -> None:
        """Give each aspect a bit. ``category`` and ``tags`` belong to the record as a whole."""
        self.categories = facts.categories
        labels = facts.labels
        self.days = facts.days
        self._marks = facts.marks
        width = len(labels) or 1
        count = width * len(self.categories)
        # The bit of an aspect is ``width * category's position + label's position``. The highest bit is ``whole``.
        self.whole = 1 << count
        self.all = (2 << count) - 1
        self._of_category = {category: self.whole}
        every_label = (1 << width) - 1
        every_category = 0
        for place, each in enumerate(self.categories):
            self._of_category[each] = self._of_category.get(each, 0) | every_label << width * place
            every_category |= 1 << width * place
        self.required = self.whole | (self.all & ~_any(self._of_category, facts.incidental))
        self._of_tag = dict.fromkeys(tags, self.whole)
        for place, label in enumerate(labels):
            for tag in label:
                self._of_tag[tag] = self._of_tag.get(tag, 0) | every_category << place

    def requires(self, category: str) -> bool:
        """Tell whether a grant or an emergency must name a category."""
        return bool(self._of_category.get(category, 0) & self.required)

    def named_by(self, provision: Provision) -> int:
        """Return the aspects whose category and label a provision names."""
        named = self.all
        if provision.categories:
            named = _any(self._of_category, provision.categories)
        # A denial that lacks the tags under one of the record's keys may mean any of its labels.
        if self._marks and provision.effect == "deny" and not all(covers(provision.tags, each) for each in self._marks):
            return named
        return named & _any(self._of_tag, provision.tags) if provision.tags else named


def _any[K](bits: dict[K, int], names: Iterable[K]) -> int:
    found = 0
    for name in names:
        found |= bits.get(name, 0)
    return found


# --- The decision -----------------------------------------------------------------------------------------------------
# In one consent, the deepest provision whose ancestors all match decides. At equal depth, a denial wins. A denial
# inside a grant only limits that grant. One active grant is enough to permit, unless an active exclusion matches. If
# nothing matches, the answer is no. The ledger, the custodian and non-binding checks all use the same function.
#
# A declared treatment counts as the last grant. The patient did not choose it, so a denial inside a grant limits it
# too.
#
# For a practitioner with former DIDs, each consent decides a second time, as if all these DIDs were one. Only a denial
# of that second decision counts.


# The provision that decides in one consent: its depth, its effect, its path, and the last second for which it holds.
_Found = tuple[int, str, tuple[int, ...], int | None]
# The same for any provision that matches, and the bits of its aspects. The depth is negative, so the deepest sorts
# first.
_Matching = tuple[int, str, tuple[int, ...], int | None, int]
# The deepest provision decides. At equal depth, a denial wins ("deny" is before "permit" in the alphabet), and then the
# first provision.
_PRECEDENCE = itemgetter(0, 1, 2)
# Why a request is permitted:
# * own: the patient reads, or a delegate in their place.
# * emergency: it is a break-glass access, and no exclusion for emergencies denies it.
# * granted: a grant, a treatment or a legal claim permits it.
# Why it is refused:
# * excluded: an exclusion denies it.
# * narrowed: a denial inside a grant leaves it out.
# * excepted: such a denial also binds a treatment. Only ``standing_denials`` gives this reason.
# * hidden: a delegate has granted it, but may not see the record themselves.
# * spent: the practitioner has reached the limits of the grant.
# * uncovered: no provision matches.
Reason = Literal["own", "emergency", "granted", "excluded", "narrowed", "excepted", "hidden", "spent", "uncovered"]
# An explanation names at most this many grants that do not cover a request.
NAMED_MAX = 3
DAY_MAX = 9999_12_31
UNDATED = (0, DAY_MAX)

# The keys are the results of ``first_unmatched_criterion``, except "kind": the root matches, but not for all aspects.
_DIFFERENCES = {
    "period": "is not in force at this time",
    "actor": "is for others",
    "action": "is for other actions",
    "purpose": "is for other purposes",
    "category": "is for other categories",
    "tag": "is for other labels",
    "record": "is for other records",
    "day": "is for records of other days",
    "kind": "does not cover all categories, labels and days of the record",
}

_PLURALS = {"study": "studies"}


class PolicyRequest(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """An access request for the policy: who wants to do what with which record, for what purpose, and when.

    If a member acts by itself, ``practitioner`` is None and ``role`` is empty. ``role`` has the form of provisions,
    such as ``north/physician``. ``care_teams`` are the patient's teams with this practitioner, and ``study`` is the
    study for which they read. ``records`` are all versions of the record. A provision that names one version applies to
    all. Otherwise, a correction would escape an exclusion. ``days`` are the earliest and latest possible day of the
    record (``day_range``).

    ``aspects`` is everything that is known of the record. If given, the consents have to permit each aspect. Provisions
    that name one of the ``wider_purposes`` match too. ``successors`` have taken over from ``member``. Consents from up
    to ``asleep_until_ms`` were given before the practitioner changed hospital. The grants of ``excluded_delegates``
    permit nothing, because the record is hidden from them. The denials of ``former_dids``, and of the
    ``former_care_teams`` that have one of them, bind the practitioner. Provisions that name one of the ``aliases``
    match like those that name the practitioner. From ``genetics_height`` on, emergencies cover genetics.
    """

    practitioner: bytes | None
    member: str
    role: str
    action: str
    purpose: str
    records: tuple[bytes, ...]
    category: str
    tags: tuple[bytes, ...]
    days: tuple[int, int]
    time_s: int
    care_teams: tuple[bytes, ...] = ()
    study: bytes | None = None
    aspects: CategoryLabelMask | None = None
    wider_purposes: tuple[str, ...] = ()
    successors: tuple[str, ...] = ()
    asleep_until_ms: int = 0
    excluded_delegates: tuple[bytes, ...] = ()
    former_dids: tuple[bytes, ...] = ()
    former_care_teams: tuple[bytes, ...] = ()
    aliases: tuple[bytes, ...] = ()
    genetics_height: int = 0

    @classmethod
    def of_member(cls, member: str, *, action: str, purpose: str, time_s: int) -> PolicyRequest:
        """Return the request of a member that acts by itself, still without a record."""
        return cls(
            practitioner=None,
            member=member,
            role="",
            action=action,
            purpose=purpose,
            records=(),
            category="",
            tags=(),
            days=UNDATED,
            time_s=time_s,
        )

    def of_colleague(self) -> PolicyRequest:
        """Return the same request by somebody whom no consent names, with the same hospital and role."""
        return replace(self, practitioner=None, care_teams=(), former_dids=(), former_care_teams=())

    def under_all_dids(self) -> PolicyRequest:
        """Return the same request as if the practitioner's DIDs were one. Only its denials may count."""
        return replace(self, aliases=self.former_dids, care_teams=self.care_teams + self.former_care_teams)

    @property
    def categories(self) -> set[str]:
        """All categories of the record, as far as they are known."""
        return {self.category} if self.aspects is None else {self.category, *self.aspects.categories}

    def with_facts(self, facts: RecordFacts) -> PolicyRequest:
        """Return this request for a decision with everything that is known of the record."""
        return replace(self, aspects=CategoryLabelMask(facts, self.category, self.tags))

    def at_holder(self, facts: RecordFacts | None) -> list[PolicyRequest]:
        """Return the further requests that a record's holder decides. The patient's consents must permit all of them.

        The first has all the ``facts`` of the record. The second also counts the purposes above this one,
        the record's wholes and parts, its suspected labels, and the marks of its label keys. It is decided in addition,
        so it widens only denials.
        """
        wider = purposes_above(self.purpose)
        if facts is None:
            return [replace(self, wider_purposes=wider)] if wider or self.excluded_delegates else []
        if not (wider or facts.together or facts.suspected or facts.marks):
            return [self.with_facts(facts)]
        records = (*self.records, *facts.together)
        tags = (*self.tags, *facts.suspected)
        return [
            self.with_facts(replace(facts, marks=())),
            replace(self, records=records, tags=tags, wider_purposes=wider).with_facts(facts),
        ]


def day_range(year: int, day: int = 0) -> tuple[int, int]:
    """Return the earliest and the latest day (20261103) of a record, from its year or its day. 0 means unknown."""
    if day:
        return day, day
    return (year * 10_000 + 101, year * 10_000 + 1231) if year else UNDATED


class PolicyDecision(msgspec.Struct, frozen=True, gc=False):
    """The decision, the consent and the provision that decided, and the last second of the permission.

    ``path`` leads to the provision, counted from 1 at each level: () is the consent's root, and (2, 1) is the first
    provision inside its second one.
    """

    is_permitted: bool
    reason: Reason
    consent: bytes | None = None
    path: tuple[int, ...] = ()
    end_s: int | None = None

    @property
    def code(self) -> str:
        """``ok``, or the code of all refusals by consent. The code does not reveal which provision decided."""
        return "ok" if self.is_permitted else "consent.denied"


OWN = PolicyDecision(True, "own")
BECAUSE_OWN = "patients may always read their own records"
UNCOVERED = PolicyDecision(False, "uncovered")
EMERGENCY = PolicyDecision(True, "emergency")
CLAIM = PolicyDecision(True, "granted", BY_CLAIM)


def evaluate_consents(
    consents: Iterable[tuple[bytes, ConsentEntry]], request: PolicyRequest, exhausted: Container[bytes] = ()
) -> PolicyDecision:
    """Decide one request by a patient's consents and exclusions, given with their ids.

    ``exhausted`` are the consents whose limits this practitioner has reached. If several grants permit, the first one
    without limits is chosen, so that no use is wasted; otherwise the first.
    """
    granted: PolicyDecision | None = None
    # No grant without limits has permitted the request yet.
    is_limited = True
    # A grant has denied the request, so the treatment, which comes last, must not permit it.
    is_narrowed = False
    refused = UNCOVERED
    for consent, entry in consents:
        if entry.ended_ms is not None or (is_narrowed and consent == BY_TREATMENT):
            continue
        if not is_limited and not entry.is_exclusion:
            continue  # A grant without limits permits already. Only an exclusion can change that.
        root = entry.provision
        aspects = request.aspects
        found = _deciding(root, request) if aspects is None else _strictest(root, request, aspects)
        if request.asleep_until_ms or request.former_dids:
            found = _after_move_or_new_did(entry, request, found)
        if found is None:
            continue
        _, effect, path, end_s = found
        if entry.is_exclusion:
            if effect == "deny":
                return PolicyDecision(False, "excluded", consent, path)
        elif effect == "deny":
            refused = PolicyDecision(False, "narrowed", consent, path)
            is_narrowed = True
        elif entry.delegate in request.excluded_delegates:
            refused = PolicyDecision(False, "hidden", consent, path)
        elif consent in exhausted:
            refused = PolicyDecision(False, "spent", consent, path)
        elif granted is None or (is_limited and not has_usage_limits(entry)):
            granted = PolicyDecision(True, "granted", consent, path, end_s)
            is_limited = has_usage_limits(entry)
    return granted or refused


def _after_move_or_new_did(entry: ConsentEntry, request: PolicyRequest, found: _Found | None) -> _Found | None:
    """Correct a consent's decision for a practitioner who has changed hospital, or has former DIDs."""

    def decide(other: PolicyRequest) -> _Found | None:
        root = entry.provision
        return _deciding(root, other) if other.aspects is None else _strictest(root, other, other.aspects)

    if request.former_dids and (as_one := decide(request.under_all_dids())) and as_one[1] == "deny":
        return as_one
    # After a move, a denial by name still holds. A permit only holds if it does not depend on the name.
    if request.asleep_until_ms and found and found[1] == "permit" and entry.time_ms <= request.asleep_until_ms:
        return decide(request.of_colleague())
    return found


def decide_as_holder(
    consents: Sequence[tuple[bytes, ConsentEntry]],
    request: PolicyRequest,
    facts: RecordFacts | None,
    ledger_decision: PolicyDecision,
) -> PolicyDecision:
    """Decide as a record's holder does, after the ledger has decided. The result is never less strict.

    All consents count, not only the one that the ledger chose: it may be too narrow for the ``facts``. Other
    consents with limits are left out, because the ledger counts no use of them.
    """
    counted = [
        (name, entry) for name, entry in consents if name == ledger_decision.consent or not has_usage_limits(entry)
    ]
    decision = ledger_decision
    for before, stricter in pairwise((request, *request.at_holder(facts))):
        if not decision.is_permitted:
            break
        # One grant must permit all requests. Otherwise a grant for a part would lift a denial of its whole.
        counted = [each for each in counted if each[1].is_exclusion or evaluate_consents([each], before).is_permitted]
        decision = (
            decide_emergency(consents, stricter)
            if ledger_decision is EMERGENCY
            else evaluate_consents(counted, stricter)
        )
        if decision.consent == BY_TREATMENT:
            decision = evaluate_consents(consents_for_treatment_access(consents, stricter), stricter)
    return decision


def consents_for_treatment_access(
    consents: Iterable[tuple[bytes, ConsentEntry]], request: PolicyRequest
) -> list[tuple[bytes, ConsentEntry]]:
    """Return what decides whether a treatment permits a request: the treatment, exclusions, and grants that deny it."""
    return [
        (name, entry)
        for name, entry in consents
        if name == BY_TREATMENT
        or entry.is_exclusion
        or evaluate_consents([(name, entry)], request).reason == "narrowed"
    ]


def has_usage_limits(entry: ConsentEntry) -> bool:
    """Tell whether the ledger counts the reads under a consent."""
    return entry.uses is not None or entry.records_max is not None


def decide_emergency(consents: Iterable[tuple[bytes, ConsentEntry]], request: PolicyRequest) -> PolicyDecision:
    """Decide a request in an emergency. It needs no grant, and only exclusions that include emergencies apply."""
    is_genetic = request.aspects is not None and request.aspects.requires("genetics")
    height = request.genetics_height if is_genetic else 0
    excluded = [(consent, entry) for consent, entry in consents if binds_emergencies(entry, height)]
    decision = evaluate_consents(excluded, request)
    return EMERGENCY if decision is UNCOVERED else decision


def binds_emergencies(entry: ConsentEntry, genetics_height: int) -> bool:
    """Tell whether an exclusion holds in an emergency. For a record that is not genetic, the height is 0.

    Before that height, patients who hid genetics, a label or a record could rely on genetic records staying closed.
    """
    return entry.is_exclusion and (
        entry.emergency or (entry.height < genetics_height and _hides_topic(entry.provision))
    )


def _hides_topic(provision: Provision) -> bool:
    is_named = provision.tags or provision.records or "genetics" in provision.categories
    return bool(provision.effect == "deny" and is_named) or any(map(_hides_topic, provision.provisions))


def _strictest(root: Provision, request: PolicyRequest, aspects: CategoryLabelMask) -> _Found | None:
    """Return the decision of one consent about all aspects of a record.

    A denial if it denies any aspect, a permit if it permits all required ones.
    """
    matching: list[_Matching] = []
    _match(root, request, aspects, aspects.all, (), None, matching)
    matching.sort(key=_PRECEDENCE)
    permit = None
    end_s = None
    # The aspects that no provision has decided yet. The first match in this order decides each.
    left = aspects.all
    for each in matching:
        _, effect, path, its_end_s, bits = each
        if not bits & left:
            continue
        if effect == "deny":
            return len(path), effect, path, its_end_s
        permit = permit or each
        end_s = _earlier(end_s, its_end_s)
        left = left & ~bits
    return None if left & aspects.required or permit is None else (len(permit[2]), permit[1], permit[2], end_s)


def _match(
    provision: Provision,
    request: PolicyRequest,
    aspects: CategoryLabelMask,
    bits: int,
    path: tuple[int, ...],
    end_s: int | None,
    found: list[_Matching],
) -> None:
    """Add the provisions that match, including all above them, and the aspects to which they apply."""
    bits &= aspects.named_by(provision)
    if provision.days.start is not None or provision.days.end is not None:
        # For the record as a whole, a permit matches if the days are possible, and a denial only if they are certain.
        # For the other aspects it is the reverse, which is stricter.
        is_permit = provision.effect == "permit"
        if not _is_of_days(provision, request.days, certainly=not is_permit):
            bits &= ~aspects.whole
        if not _is_of_days(provision, aspects.days, certainly=is_permit):
            bits &= aspects.whole
    if not bits or _differs_for_all(provision, request):
        return
    end_s = _earlier(end_s, provision.period.end)
    found.append((-len(path), provision.effect, path, end_s, bits))
    for place, child in enumerate(provision.provisions, start=1):
        _match(child, request, aspects, bits, (*path, place), end_s, found)


def _deciding(provision: Provision, request: PolicyRequest) -> _Found | None:
    # This decides a request without aspects. Keep the deepest match with its effect, path and earliest end. At equal
    # depth, keep the first denial, or else the first.
    if first_unmatched_criterion(provision, request):
        return None
    best: _Found = (0, provision.effect, (), provision.period.end)
    for place, child in enumerate(provision.provisions, start=1):
        below = _deciding(child, request)
        if below is None:
            continue
        depth = below[0] + 1
        if depth > best[0] or (depth == best[0] and below[1] == "deny" and best[1] == "permit"):
            best = (depth, below[1], (place, *below[2]), _earlier(provision.period.end, below[3]))
    return best


def _earlier(one: int | None, other: int | None) -> int | None:
    if one is None or other is None:
        return other if one is None else one
    return min(one, other)


def first_unmatched_criterion(provision: Provision, request: PolicyRequest) -> str:
    """Return the first criterion of a provision, without its parents, that does not match a request.

    Empty if all match.

    The ledger at most knows the year of a record. With only the year, a permit matches if the day is possible, and a
    denial only if the day is certain. ``PolicyRequest.aspects`` use everything that is known, and are strict.
    """
    if differs := _differs_for_all(provision, request):
        return differs
    if provision.categories and request.category not in provision.categories:
        return "category"
    if provision.tags and not any(tag in provision.tags for tag in request.tags):
        return "tag"
    return "" if _is_of_days(provision, request.days, certainly=provision.effect == "deny") else "day"


def _differs_for_all(provision: Provision, request: PolicyRequest) -> str:
    """Return the first criterion of a provision that matches no aspect of the record."""
    period = provision.period
    if (period.end is not None and request.time_s > period.end) or (
        period.start is not None and request.time_s < period.start
    ):
        return "period"
    if not _is_for(provision, request):
        return "actor"
    purposes = provision.purposes
    if purposes and request.purpose not in purposes and not any(each in purposes for each in request.wider_purposes):
        return "purpose"
    if provision.actions and request.action not in provision.actions:
        return "action"
    is_other = provision.records and set(provision.records).isdisjoint(request.records)
    return "record" if is_other else ""


def _is_for(provision: Provision, request: PolicyRequest) -> bool:
    if request.practitioner in provision.practitioners or request.member in provision.members:
        return True
    if request.role in provision.roles or request.study in provision.studies:
        return True
    if provision.care_teams and any(team in provision.care_teams for team in request.care_teams):
        return True
    if request.aliases and any(did in provision.practitioners for did in request.aliases):
        return True
    return applies_to_every_actor(provision)


def applies_to_every_actor(provision: Provision) -> bool:
    """Tell whether a provision names no actor, and so applies to everybody (IHE Privacy Consent on FHIR)."""
    named = provision.practitioners or provision.members or provision.roles
    return not (named or provision.care_teams or provision.studies)


def _is_of_days(provision: Provision, days: tuple[int, int], *, certainly: bool) -> bool:
    period = provision.days
    if period.start is None and period.end is None:
        return True
    first = 0 if period.start is None else period.start
    last = DAY_MAX if period.end is None else period.end
    earliest, latest = days
    if certainly:
        return earliest >= first and latest <= last
    return latest >= first and earliest <= last


def explain_decision(
    decision: PolicyDecision, consents: Sequence[tuple[bytes, ConsentEntry]], request: PolicyRequest
) -> str:
    """Explain a decision in words. Only the patient and their delegates may see this."""
    if decision.reason == "own":
        return BECAUSE_OWN
    if decision.reason == "uncovered":
        return _why_uncovered(consents, request)
    if decision.consent == BY_TREATMENT:
        return f"{request.member} has declared a treatment, and no exclusion forbids this"
    assert decision.consent is not None, "all other reasons name the consent that decided"
    if decision.reason == "excepted":
        return (
            f"{IdKind.CONSENT.id(decision.consent)}, {provision_name(decision.path)}, leaves it out. "
            f"That also binds a treatment at {request.member}, until the patient lifts it"
        )
    entry = dict(consents)[decision.consent]
    name = entry.kind.id(decision.consent)
    where = f"{name}, {provision_name(decision.path)}"
    verbs = {
        "granted": "permits it",
        "excluded": "shuts it out, whatever is granted",
        "narrowed": "leaves it out of what that consent grants",
        "hidden": "would permit it, but the record is hidden from the delegate who granted it",
        "spent": "would permit it, but its limits for this practitioner are used up",
    }
    return f"{where}, {verbs[decision.reason]}: {_describe(_provision_at(entry.provision, decision.path))}"


def _why_uncovered(consents: Sequence[tuple[bytes, ConsentEntry]], request: PolicyRequest) -> str:
    reasons = [
        f"{'the treatment' if consent == BY_TREATMENT else IdKind.CONSENT.id(consent)} "
        f"{_DIFFERENCES[first_unmatched_criterion(entry.provision, request) or 'kind']}"
        for consent, entry in consents
        if not entry.is_exclusion and entry.ended_ms is None
    ]
    if not reasons:
        return "no active consent applies to this requester"
    more = f"; and {len(reasons) - NAMED_MAX} more" if len(reasons) > NAMED_MAX else ""
    return "no consent covers it: " + "; ".join(reasons[:NAMED_MAX]) + more


def provision_name(path: tuple[int, ...]) -> str:
    """Name a provision by its position: ``the consent itself``, or for example ``provision 2.1``."""
    return f"provision {'.'.join(map(str, path))}" if path else "the consent itself"


def _provision_at(root: Provision, path: tuple[int, ...]) -> Provision:
    """Return the provision at a position."""
    for place in path:
        root = root.provisions[place - 1]
    return root


def _describe(provision: Provision) -> str:
    """Describe a provision without its parents in words. People and labels are counted, not named."""
    parts: list[str] = [provision.effect]
    for word, values in (
        ("member", provision.members),
        ("role", provision.roles),
        ("action", provision.actions),
        ("purpose", provision.purposes),
        ("category", provision.categories),
    ):
        if values:
            parts.append(f"{word} {', '.join(values)}")
    for word, count in (
        ("practitioner", len(provision.practitioners)),
        ("care team", len(provision.care_teams)),
        ("study", len(provision.studies)),
        ("label", len(provision.tags)),
        ("record", len(provision.records)),
    ):
        if count:
            parts.append(f"{count} {word if count == 1 else _PLURALS.get(word, f'{word}s')}")
    if provision.days.start is not None or provision.days.end is not None:
        first = format_day_number(provision.days.start)
        last = format_day_number(provision.days.end)
        parts.append(f"records of {first or '...'} to {last or '...'}")
    return "; ".join(parts)
