"""Gaps in a response about a patient's records, and the age of the data that hospitals copy from their EHRs."""

from msgspec import Struct

from caretrace.answers.fields import Id, Time

# The message for each cause, and so its definition. The web pages have their own words (``node/web/pages/gaps.js``).
_CAUSES = {
    "copying": "{member} is still copying {what} from its EHR; try again in a few seconds",
    "outdated": "the EHR of {member} has not answered in time, so {what} may be outdated",
    "unreachable": "{member} or its EHR does not answer, so {what} may be missing or outdated",
    "refused": "{member} has {what} in its EHR that could not be copied; ask that hospital",
    "withheld": "the EHR of {member} has withheld {what}; ask that hospital",
    "allergy_withheld": "{member} has an allergy that it withholds from some readers; "
    "ask the patient about allergies before you prescribe",
    "not_copied": "{member} does not copy all {what} from its EHR; ask that hospital",
    "only_directives": "of the {what} in its EHR, {member} copies only advance directives; ask that hospital",
    "identity": "{member} is not sure who the patient is in its EHR, so {what} may be missing; ask that hospital",
    "linked": "{member} knows another chart of this patient, whose {what} are not included",
    "matching": "{member} has not finished the search for other charts of this patient, so {what} may be missing",
    "possible_match": "{member} knows a chart that may be this patient's, with more {what}; ask the registration desk",
    "not_permitted": "{member} has {what} of this patient that need another consent, treatment or break-glass access",
    "not_released": "{member} does not release all its {what} for this request; ask the patient or that hospital",
    "in_doubt": "{member} withholds {what} until it knows that it may share them; ask the patient or that hospital, "
    "whose clinicians can release a scan. If this is an emergency, break-glass access may open them",
    "converted": "{member} has {what} in C-CDA documents or HL7 v2 messages, which this study does not get",
    "lost": "{member} has lost {what}, or they are damaged; ask that hospital",
    "reload": "earlier {what} of {member} may be readable or erased now; search again without _lastUpdated or _since",
    "left": "{member} has left the network, and no other hospital has these {what}",
}
_UNKNOWN = "{member} has not given all {what}; ask that hospital"


class RecordGap(Struct, kw_only=True):
    """A response may lack data that the hospital ``member`` has. Treat a ``cause`` that you do not know as a gap too.

    The causes are ``copying``, ``outdated``, ``unreachable``, ``refused``, ``withheld``, ``not_copied``, ``identity``,
    ``linked``, ``matching``, ``possible_match``, ``converted``, ``only_directives``, ``allergy_withheld``,
    ``lost``, ``left``, ``not_permitted``, ``not_released``, ``in_doubt``, ``not_searched``, ``reload`` and ``unknown``.
    ``types`` are FHIR types; none mean all.
    ``as_of`` is when the hospital last read them from its EHR. ``records`` are those concerned, if the ledger has them.
    """

    member: str
    cause: str
    types: list[str]
    as_of: Time | None = None
    records: list[Id] = []

    def concerns(self, kind: str) -> bool:
        """Tell whether resources of a FHIR type may be missing."""
        return not self.types or kind in self.types

    def words(self) -> str:
        """Return a message that says what is missing, and what to do."""
        what = f"records ({', '.join(self.types)})" if self.types else "records"
        text = _CAUSES.get(self.cause, _UNKNOWN).format(member=self.member, what=what)
        return f"{text}. Its copy is from {self.as_of}" if self.as_of else text


class EhrCopy(Struct, kw_only=True):
    """The hospital ``member`` copies the chart from its EHR. ``as_of`` says when it last asked for each FHIR type."""

    member: str
    as_of: dict[str, Time]

    def words(self) -> str:
        """Return a message with the age of the oldest part of the copy."""
        return f"{self.member} copies this chart from its EHR, as of {min(self.as_of.values(), default='never')}."
