"""Reads what a patient has told her hospital about sharing: from a FHIR Consent, or from a CON segment of HL7 v2.

A *form* is the paper that she has signed, and its *value* is the status or decision on it. A *source* is where the
EHR keeps one choice: a Consent, or a type and form of CON segment. A *general* choice is about all sharing.

* A choice can only restrict, or end such a restriction. Nothing here grants access.
* The hospital's settings say what its forms and values mean. Otherwise the standard codes count.
* A value that nobody has named is not "no opt-out". On a form about sharing it is ``undecided``, until the desk or
  the hospital says what it means. So such a choice keeps its original, for ``read_again``, like a ``task``.
* A form that nobody has named counts by its words (``form_subjects``). A refusal of something unrelated does nothing.
  A refusal of sharing has the step ``paused``. One of an unknown subject is ``in doubt``, and so is a refused
  disclosure of a sensitive topic, whoever its audience seems to be.
* Each such guess is a question to the hospital, and so is each undecided value of a known form. An answer replaces
  only that guess. So it never changes what the standard codes say, nor the names under which a choice is stored.
* An empty value is undecided only on a form for opting out, which an EHR may send just because she has signed it.

Example: with ``"HIE OPT OUT" = "opt-out"``, the status ``A`` is an opt-out, ``X`` an opt-in, and ``Signed`` undecided.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import date, datetime, timedelta
from functools import partial
from typing import Any, Literal, cast

import msgspec

from node.formats.fhir.consent_forms import DESK, NO_FORMS, Asked, ConsentForms, Question
from node.formats.fhir.elements import objects_at, texts_at, values_at
from node.formats.fhir.form_subjects import Subject, has_word_for_sharing, may_refuse, subject_of
from node.settings.config import FormMeaning, Step, ValueMeaning

Reading = Literal["opt-out", "opt-in", "ended", "task", "undecided", "unrelated", "unknown", "missing"]
"""``opt-out`` and ``opt-in`` are about all sharing. With ``ended``, the source refuses nothing, or no longer does.

A ``task`` is a refusal that a person must read. An ``unknown`` form is no task, because most are registration papers.
A ``missing`` Consent has come before.
"""

TASK_READINGS = ("task", "undecided")
CON = "CON/"
"""Begins the source of a choice in a CON segment. Its type and its form follow."""
OPT_OUT = "opt-out "
"""Begins the protection flag of a general refusal. Its source follows, and perhaps its last day."""
_UNTIL = " until "

_OTHER_SCOPES = {"adr", "treatment", "research"}
_OTHER_PURPOSES = {"HRESCH", "CLINTRCH", "HMARKT", "HDIRECT", "FAMRQT"}
"""Research, trials, marketing, the hospital's directory, and requests of the family."""
_PRIVACY_CATEGORIES = {"IDSCL", "INFA", "57016-8"}
"""Information disclosure, information access, and LOINC's privacy policy acknowledgment."""
_RESTRICTING_POLICIES = {"OPTOUT", "OPTOUTE", "OPTINR", "EMRGONLY"}
_POLICY_BY_URI = {f"http://hl7.org/fhir/ConsentPolicy/opt-{way}": f"OPT{way.upper()}" for way in ("in", "out")}
"""The policies of FHIR STU3, which upgraded servers keep."""
_FORM_NAMES = ("policy.uri", "policyRule.coding.code", "category.text", "category.coding.code")
_FORM_TITLES = ("category.text", "category.coding.display", "policyRule.text")
_NAMES_MAX = 8
_NAME_LENGTH_MAX = 200
_LIMITS = ("data", "dataPeriod", "class", "code", "securityLabel", "documentType", "resourceType")
_TIME = re.compile(r"([0-9]{4,14})(?:\.[0-9]*)?([+-][0-9]{4})?")
_REFUSING_STATUSES = {"R", "X", "L", "REFUSED", "RESCINDED", "DECLINED", "DENIED", "REVOKED", "OPTOUT", "OPTEDOUT"}
"""Refused, rescinded and limited in HL7's table 0498, and plain words in their place."""
_STANDARD_STATUSES = {"A", "L", "R", "X", "P", "B"}
"""HL7's table 0498: active, limited, refused, rescinded, pending and bypassed."""
_RELEASE_OF_INFORMATION = "001"
_REQUEST_TO_RESTRICT = "110"
_DISCLOSURE_OF_HIV_TEST = "057"
_STANDARD_TYPES = {f"{number:03}" for number in range(1, 138)}
"""HL7's table 0496. All its codes but these three are about treatments and notices."""
_TABLE_OF_TYPES = re.compile(r"|HL7|.*0496|.*\.12\.496")
"""How senders name that table, if they do."""
_CONSENT_VALUES = {"permit", "deny", "active", "rejected"}
_CONSENT_ELEMENTS = ("id", "status", "scope", "category", "dateTime", "policy", "policyRule", "provision", "decision")
"""All that is read of a Consent."""


class ConSegment(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """All that is read of a CON segment, in upper case, and the day on which its message was ``sent``."""

    type_code: str = ""
    type_text: str = ""
    type_system: str = ""
    form: str = ""
    form_number: str = ""
    limits: str = ""
    status: str = ""
    decided: str = ""
    start: str = ""
    end: str = ""
    sent: date | None = None

    @property
    def padded_type(self) -> str:
        """Senders drop the leading zeros of table 0496."""
        return self.type_code.zfill(3)

    @property
    def has_standard_type(self) -> bool:
        """Whether its type is a code of table 0496, and not a local one with the same digits."""
        return self.padded_type in _STANDARD_TYPES and bool(_TABLE_OF_TYPES.fullmatch(self.type_system))


ChoiceOriginal = ConSegment | bytes
"""What a choice was read from. A Consent is JSON."""


@dataclass(frozen=True, slots=True, kw_only=True)
class PrivacyChoice:
    """What one ``source`` says now, such as ``Consent/17``. ``terms`` differ if the patient has changed it.

    Attributes:
        last_day: of a general refusal in a CON segment, which is not read again.
        form, value: the names of its form, and its status or decision, as ``source.consent_forms`` has them.
        decided: when she has chosen, as a time of HL7 v2; empty if that is not stated.
        signature: differs if she has signed the same terms again.
        original: of an undecided choice, of a task, or of a choice that has ``asked`` something.
        asked: the question about its form, and then that about its value, as far as its reading depends on them.
        has_unknown_subject: nothing says that its form is about sharing.
    """

    source: str
    reading: Reading
    terms: str = ""
    last_day: str = ""
    form: tuple[str, ...] = ()
    value: str = ""
    decided: str = ""
    signature: str = ""
    original: ChoiceOriginal | None = None
    has_unknown_subject: bool = False
    asked: tuple[Asked, ...] = ()

    @property
    def open_question(self) -> Question | None:
        """The question that it has raised, while that has no answer. So long, the desk has no task about it."""
        return next((each.question for each in self.asked if each.is_raised and not each.answer), None)

    @property
    def step(self) -> Step:
        """Its place on the scale of doubt."""
        if self.reading in TASK_READINGS:
            return "in doubt" if self.has_unknown_subject else "paused"
        return "closed" if self.reading == "opt-out" else "nothing"


def opt_out_flags(choices: Iterable[PrivacyChoice]) -> dict[str, bool]:
    """Return the protection flags that some choices set or end. If a source says both, the refusal wins."""
    flags = dict[str, bool]()
    for choice in choices:
        if choice.reading == "opt-out" and choice.last_day:
            flags.setdefault(OPT_OUT + choice.source, False)  # It replaces that source's earlier refusal.
            flags[OPT_OUT + choice.source + _UNTIL + choice.last_day] = True
        elif choice.reading == "opt-out":
            flags[OPT_OUT + choice.source] = True
        elif choice.reading in ("opt-in", "ended"):
            flags.setdefault(OPT_OUT + choice.source, False)
    return flags


def source_of_opt_out(flag: str) -> str:
    """Return the source in a general refusal's flag."""
    return flag.removeprefix(OPT_OUT).partition(" ")[0]


def has_opt_out_expired(flag: str, today: date) -> bool:
    """Tell whether a general refusal's flag has a last day that has passed."""
    return _has_ended(flag.partition(_UNTIL)[2].partition(" ")[0], today)


def form_of_source(source: str) -> tuple[str, ...]:
    """Return the names of a form, as far as a source shows them."""
    consent_type, _, form_id = source.removeprefix(CON).partition("/")
    return (*filter(None, (form_id, consent_type)),) if source.startswith(CON) else ()


def is_provably_later(time: str, other: str) -> bool:
    """Compare two times of HL7 v2 as precisely as both are stated. If only one has a zone, only their days count."""
    first = _TIME.fullmatch(time)
    second = _TIME.fullmatch(other)
    if not (first and second):
        return False
    if first[2] and second[2] and min(len(first[1]), len(second[1])) >= len("202701011200"):
        with suppress(ValueError):
            length = min(len(first[1]), len(second[1]))
            one, two = (
                datetime.strptime(e[1][:length].ljust(14, "0") + e[2], "%Y%m%d%H%M%S%z") for e in (first, second)
            )
            return one > two
    length = min(len(first[1]), len(second[1]), 14 if first[2] == second[2] else 8)
    return first[1][:length] > second[1][:length]


def read_again(original: ChoiceOriginal, today: date, forms: ConsentForms) -> PrivacyChoice | None:
    """Return what an undecided choice means with today's settings."""
    if isinstance(original, ConSegment):
        return choice_in_con_segment(original, forms)
    return choice_in_consent(json.loads(original), today, forms)


def title_of(original: ChoiceOriginal) -> str:
    """Return what a form calls itself, for the desk."""
    if isinstance(original, ConSegment):
        names = [original.type_text, original.form, original.type_code]
    else:
        consent = json.loads(original)
        names = [name for path in (*_FORM_TITLES, *_FORM_NAMES) for name in sorted(_codes(consent, path))]
    return ", ".join(dict.fromkeys(filter(None, names)))[:_NAME_LENGTH_MAX]


# --- Guesses, and the answers that replace them -----------------------------------------------------------------------

_Reader = Callable[[ConsentForms, Subject | None], PrivacyChoice | None]
"""Reads one original by some settings. With a subject, it takes the form for one of that subject."""


def _apply_answers(
    guess: PrivacyChoice, read: _Reader, forms: ConsentForms, code: str, *, is_guess: bool
) -> PrivacyChoice:
    """Return what a choice means with the hospital's answers. Unless it ``is_guess``, only its value can have one."""
    choice = guess
    meaning = forms.meaning_of(guess.form)
    asked = list[Asked]()

    def read_as(values: dict[str, ValueMeaning]) -> PrivacyChoice:
        found = read(ConsentForms({"*": meaning} if meaning else {}, {"*": values}), None)
        # The EHR repeats a Consent at each search. That must not withdraw what an earlier answer has stored.
        if found is None or (found.reading == "ended" != guess.reading):
            return replace(guess, reading="unrelated")
        return replace(found, form=guess.form)

    if is_guess:
        question = Question("form", code)
        answer = forms.answer_to(question)
        refusal = _refusal_behind(guess, read)
        asked.append(Asked(question, answer, refusal is not None or guess.reading in ("unknown", *TASK_READINGS)))
        if answer not in ("", DESK):
            meaning = cast("FormMeaning", answer)
            choice = read_as({})
        elif refusal and (answer == DESK or _discloses_topic(guess, forms)):
            choice = refusal
    # To refuse a form for opting out may refuse nothing.
    is_unclear = choice.reading == "undecided" or (choice.reading, meaning, choice.value) == ("task", "opt-out", "R")
    if is_unclear and (meaning or forms.is_named(guess.form)):
        question = Question("status", f"{code} = {guess.value}".strip())
        answer = forms.answer_to(question)
        asked.append(Asked(question, answer))
        if answer == "unrelated":
            choice = replace(choice, reading="unrelated")
        elif answer not in ("", DESK):
            choice = read_as({guess.value: cast("ValueMeaning", answer)})
    is_kept = asked or choice.reading in TASK_READINGS
    return replace(choice, asked=(*asked,), original=guess.original if is_kept else None)


def _refusal_behind(guess: PrivacyChoice, read: _Reader) -> PrivacyChoice | None:
    """If she has refused a form that seems unrelated, return what that is on a form of an unknown subject."""
    found = read(NO_FORMS, "unknown") if guess.reading == "unrelated" else None
    if found is None or found.reading not in ("opt-out", *TASK_READINGS):
        return None
    return replace(found, reading="task") if found.reading == "opt-out" else found


def _discloses_topic(choice: PrivacyChoice, forms: ConsentForms) -> bool:
    original = choice.original
    if (
        isinstance(original, ConSegment)
        and original.has_standard_type
        and original.padded_type == _DISCLOSURE_OF_HIV_TEST
    ):
        return True
    title = title_of(original) if original else ""
    return has_word_for_sharing([title]) and forms.names_topic(title)


# --- Consents ---------------------------------------------------------------------------------------------------------


def choice_in_consent(consent: dict[str, Any], today: date, forms: ConsentForms = NO_FORMS) -> PrivacyChoice | None:
    """Return the choice in a Consent; None if she has not chosen yet."""
    read = partial(_read_whole_consent, consent, today)
    if (choice := read(forms, None)) is None:
        return None
    is_read_by_codes = _has_other_purpose(consent) or (
        _states_sharing(consent) and choice.reading not in ("unrelated", "undecided", "unknown")
    )
    is_guess = not (forms.is_named(choice.form) or is_read_by_codes)
    return _apply_answers(choice, read, forms, ", ".join(choice.form), is_guess=is_guess)


def _read_whole_consent(
    consent: dict[str, Any], today: date, forms: ConsentForms, subject: Subject | None
) -> PrivacyChoice | None:
    status = str(consent.get("status") or "")
    if status in ("draft", "proposed"):
        return None
    policies = _codes(consent, "policyRule.coding.code")
    policies |= {_POLICY_BY_URI[uri] for uri in _codes(consent, "policy.uri") if uri in _POLICY_BY_URI}
    decisions = {"OPTIN", *_RESTRICTING_POLICIES, *_POLICY_BY_URI}
    names = [name[:_NAME_LENGTH_MAX] for path in _FORM_NAMES for name in sorted(_codes(consent, path) - decisions)]
    form = (*names[:_NAMES_MAX],) or ("Consent",)
    value = min(_codes(consent, "provision.type"), default=status) if status == "active" else status
    dates = [min(_codes(consent, path), default="") for path in ("dateTime", "provision.period.start")]
    if forms.meaning_of_value(form, value) == "ignored":
        return None
    subject = subject or _subject_of_consent(consent, forms, form)
    reading = _read_consent(consent, policies, forms, form, value, subject, today)
    original = {name: consent[name] for name in _CONSENT_ELEMENTS if name in consent}
    return PrivacyChoice(
        source=f"Consent/{consent.get('id')}",
        reading=reading,
        terms=repr((sorted(policies), consent.get("provision"))),
        form=form,
        value=value[:32],
        decided=past_time(_as_hl7_time(dates[0] or dates[1]), today),
        signature=f"{status} {dates[0]}",
        original=json.dumps(original).encode(),
        has_unknown_subject=subject == "unknown",
    )


def _subject_of_consent(consent: dict[str, Any], forms: ConsentForms, form: tuple[str, ...]) -> Subject:
    if forms.is_named(form):
        return "sharing" if forms.is_about_sharing(form) else "unrelated"
    if _has_other_purpose(consent):
        return "unrelated"
    # Only a title makes it unrelated: an address may have any word. Many opt-outs are filed under a privacy notice.
    titles = _titles_of(consent)
    by_all_names = subject_of((*titles, *form))
    if subject_of(titles) == "unrelated" == by_all_names and "privacy" not in " ".join(titles).casefold():
        return "unrelated"
    return "sharing" if _states_sharing(consent) or by_all_names == "sharing" else "unknown"


def _has_other_purpose(consent: dict[str, Any]) -> bool:
    scopes = _codes(consent, "scope.coding.code")
    if scopes & _OTHER_SCOPES and "patient-privacy" not in scopes:
        return True
    purposes = _codes(consent, "provision.purpose.code")
    return bool(purposes) and purposes <= _OTHER_PURPOSES and not any(values_at(consent, "provision.provision"))


def _states_sharing(consent: dict[str, Any]) -> bool:
    return _is_about_privacy(consent) or bool(_codes(consent, "policyRule.coding.code") & _RESTRICTING_POLICIES)


def _titles_of(consent: dict[str, Any]) -> list[str]:
    return [title[:_NAME_LENGTH_MAX] for path in _FORM_TITLES for title in sorted(_codes(consent, path))]


def _read_consent(
    consent: dict[str, Any],
    policies: set[str],
    forms: ConsentForms,
    form: tuple[str, ...],
    value: str,
    subject: Subject,
    today: date,
) -> Reading:
    # The first case that fits decides: it is over, about something else, or has an unknown value; then what the
    # hospital has ``listed`` for its value; then a rejection, a refusal, and a permission. ``meaning`` is what the
    # hospital says about the form. Only a general choice is enforced by itself. A narrower refusal is a task.
    meaning = forms.meaning_of(form)
    is_named = forms.is_named(form)
    status = consent.get("status")
    end = max(_codes(consent, "provision.period.end"), default="")
    if status in ("inactive", "entered-in-error") or _has_ended(end, today):
        return "ended"
    if subject == "unrelated":
        return "unrelated"
    effects = {effect for provision in _provisions(consent) for effect in _codes(provision, "type")}
    refuses = bool("deny" in effects | _codes(consent, "decision") or policies & _RESTRICTING_POLICIES)
    permits = "permit" in effects or "OPTIN" in policies
    listed = forms.meaning_of_value(form, value)
    # An active form for opting out is an opt-out, whatever its provision's type.
    is_understood = listed or value in _CONSENT_VALUES or (status == "active" and meaning == "opt-out")
    if is_named and not is_understood and (value or meaning == "opt-out"):
        return "undecided"
    # A sharing form names the network as its actor. A denial on a form for opting in may name one recipient.
    ignores_actors = bool(listed) or meaning == "opt-out" or (meaning == "opt-in" and not refuses)
    is_general = (is_named or _is_about_privacy(consent)) and _covers_all(consent, today, ignores_actors)
    if listed == "opt-out":
        return "opt-out" if is_general else "task"
    if status == "rejected" and not listed:
        # She has turned down what the Consent says.
        if refuses or meaning == "opt-out":
            return "ended"
        return "opt-out" if meaning == "opt-in" and is_general else "task"
    if refuses or meaning == "opt-out":
        # R4 states the base rule in ``policyRule``, and most servers in the first provision.
        is_denial = "OPTOUT" in policies or value == "deny" or (meaning == "opt-out" and not permits)
        has_exception = "permit" in effects or "OPTOUTE" in policies
        return "opt-out" if status == "active" and is_general and is_denial and not has_exception else "task"
    if listed or (status == "active" and (permits or meaning == "opt-in")):
        return "opt-in" if is_general else "ended"
    is_undecided = bool(value) if is_named else may_refuse((*_titles_of(consent), *form), value, subject)
    return "undecided" if is_undecided else "unknown"


def _is_about_privacy(consent: dict[str, Any]) -> bool:
    is_in_scope = "patient-privacy" in _codes(consent, "scope.coding.code")
    return is_in_scope or bool(_codes(consent, "category.coding.code") & _PRIVACY_CATEGORIES)


def _covers_all(consent: dict[str, Any], today: date, ignores_actors: bool) -> bool:
    """Tell whether a Consent has begun, and is about all sharing for treatment."""
    limits = _LIMITS if ignores_actors else ("actor", *_LIMITS)
    # Without a base rule, only the nested provisions say what she has decided. A nested permission narrows a policy.
    is_narrowed = "permit" in _codes(consent, "provision.provision.type")
    has_base_rule = _codes(consent, "provision.type") or (_codes(consent, "policyRule.coding.code") and not is_narrowed)
    deciding = [*values_at(consent, "provision")] if has_base_rule else [*_provisions(consent)]
    has_limit = any(any(values_at(provision, limit)) for provision in deciding for limit in limits)
    purposes = _codes({"provision": deciding}, "provision.purpose.code")
    actions = _codes({"provision": deciding}, "provision.action.coding.code")
    covers_treatment = not purposes or "TREAT" in purposes
    covers_sharing = not actions or bool(actions & {"access", "disclose"})
    has_begun = _has_begun(min(_codes(consent, "provision.period.start"), default=""), today)
    return has_begun and covers_treatment and covers_sharing and not has_limit


def _provisions(parent: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for provision in objects_at(parent, "provision"):
        yield provision
        yield from _provisions(provision)


def _codes(element: dict[str, Any], path: str) -> set[str]:
    return set(texts_at(element, path))


# --- CON segments -----------------------------------------------------------------------------------------------------


def choice_in_con_segment(segment: ConSegment, forms: ConsentForms = NO_FORMS) -> PrivacyChoice | None:
    """Return the choice in a CON segment, likewise."""
    read = partial(_read_whole_segment, segment)
    if (choice := read(forms, None)) is None:
        return None
    is_release = segment.padded_type in (_RELEASE_OF_INFORMATION, _REQUEST_TO_RESTRICT)
    is_other = subject_of((*choice.form, segment.type_text)) != "sharing" and not _discloses_topic(choice, forms)
    is_read_by_code = segment.has_standard_type and (is_release or is_other)
    code = ", ".join(_codes_of_form(segment)) or choice.form[0]
    return _apply_answers(choice, read, forms, code, is_guess=not (forms.is_named(choice.form) or is_read_by_code))


def _read_whole_segment(segment: ConSegment, forms: ConsentForms, subject: Subject | None) -> PrivacyChoice | None:
    form = _names_of_form(segment, forms)
    subject = subject or _subject_of_segment(segment, form, forms)
    reading = _read_con_status(segment, form, subject, forms)
    sent = segment.sent
    has_begun = sent is None or _has_begun(segment.start, sent)
    # The end of a rescinded consent is the day on which she has changed her mind.
    is_rescinded = segment.status == "X"
    has_ended = sent is not None and not is_rescinded and _has_ended(segment.end, sent)
    if reading is None or (reading == "opt-in" and (has_ended or not has_begun)):
        return None
    if has_ended and reading in ("opt-out", "task"):
        reading = "ended"
    elif has_ended and reading == "undecided":
        reading = "unknown"  # It is no opt-out in force, whatever it means.
    elif (reading == "opt-out" and not has_begun) or (reading == "opt-in" and segment.limits):
        reading = "task"
    # With the form (CON-3), a release to an insurer does not end her refusal of the network's form.
    is_only_text = segment.type_text and not (segment.type_code or segment.form)
    consent_type = segment.type_text if is_only_text else segment.padded_type
    return PrivacyChoice(
        source="_".join(f"{CON}{consent_type[:32]}/{segment.form[:32]}".split()).rstrip("/"),
        reading=reading,
        terms=f"{segment.status} {segment.limits}",
        last_day="" if is_rescinded else _day_digits(segment.end),
        form=form,
        value=segment.status[:32],
        decided=past_time(segment.end if is_rescinded else segment.decided or segment.start, sent),
        signature=f"{segment.form_number} {segment.decided} {segment.start} {segment.end}",
        original=segment,
        has_unknown_subject=subject == "unknown",
    )


def _codes_of_form(segment: ConSegment) -> list[str]:
    code = segment.padded_type if segment.type_code.isdecimal() else segment.type_code
    return [name[:_NAME_LENGTH_MAX] for name in dict.fromkeys((segment.form, code)) if name]


def _names_of_form(segment: ConSegment, forms: ConsentForms) -> tuple[str, ...]:
    """Return CON-3 and the code of CON-2. Add its text only if that says more: names are part of stored digests."""
    names = _codes_of_form(segment)
    if not forms.is_named(names) and (forms.is_named([segment.type_text]) or not segment.has_standard_type):
        names.append(segment.type_text)
    return tuple(name[:_NAME_LENGTH_MAX] for name in dict.fromkeys(names) if name) or ("CON",)


def _subject_of_segment(segment: ConSegment, form: tuple[str, ...], forms: ConsentForms) -> Subject:
    if forms.is_named(form):
        return "sharing" if forms.is_about_sharing(form) else "unrelated"
    by_words = subject_of((*form, segment.type_text))
    if not segment.has_standard_type:
        return "sharing" if by_words == "unknown" and _may_refuse_release(segment) else by_words
    is_by_code = segment.padded_type in (_RELEASE_OF_INFORMATION, _REQUEST_TO_RESTRICT)
    # A sender may number its own forms without saying so.
    return "sharing" if is_by_code or by_words == "sharing" else "unrelated"


def _read_con_status(
    segment: ConSegment, form: tuple[str, ...], subject: Subject, forms: ConsentForms
) -> Reading | None:
    # The first case that fits decides, and the hospital's word on the value comes first. None means that she has not
    # chosen. The letters are those of ``_STANDARD_STATUSES``.
    status = segment.status
    meaning = forms.meaning_of(form)
    is_named = forms.is_named(form)
    is_release = segment.has_standard_type and segment.padded_type == _RELEASE_OF_INFORMATION
    if listed := forms.meaning_of_value(form, status):
        return None if listed == "ignored" else listed
    if status in ("P", "B"):
        return None
    if subject == "unrelated":
        return "unrelated"
    if meaning == "opt-out" and status in ("A", "X"):
        return "opt-out" if status == "A" else "opt-in"
    if (is_release or meaning == "opt-in") and status in ("A", "R", "X"):
        return "opt-in" if status == "A" else "opt-out"
    if (meaning == "opt-out" and status not in _STANDARD_STATUSES) or _may_refuse_release(segment):
        return "undecided"
    is_refusal = "".join(filter(str.isalpha, status)) in _REFUSING_STATUSES
    if is_named and status and not (is_refusal and status in _STANDARD_STATUSES):
        return "undecided"
    if is_refusal or (is_release and status in ("N", "NO")):
        return "task"
    is_request = segment.has_standard_type and segment.padded_type == _REQUEST_TO_RESTRICT
    is_undecided = not is_named and (is_request or may_refuse((*form, segment.type_text), status, subject))
    return "undecided" if is_undecided else "unknown"


def _may_refuse_release(segment: ConSegment) -> bool:
    """Tell whether a refusal has the standard's code for a release, if under a local name for that table."""
    return segment.padded_type == _RELEASE_OF_INFORMATION and segment.status in ("R", "X")


def _as_hl7_time(time: str) -> str:
    day, _, time_of_day = time.partition("T")
    return day.replace("-", "") + time_of_day.replace(":", "").replace("Z", "+0000")


def past_time(time: str, today: date | None) -> str:
    """Return a time unless it is a placeholder or in the future, which would prove a wrong order."""
    is_real = _TIME.fullmatch(time) and time > "1971" and (today is None or _has_begun(time, today))
    return time[:32] if is_real else ""


def _has_begun(start: str, today: date) -> bool:
    """A day of grace stands in for time zones."""
    return _day_digits(start) <= f"{today + timedelta(days=1):%Y%m%d}"


def _has_ended(end: str, today: date) -> bool:
    """A year or a month lasts until its last day. Placeholders, such as the year 0, are no end."""
    return "1971" < _day_digits(end).ljust(8, "9") < f"{today - timedelta(days=1):%Y%m%d}"


def _day_digits(time: str) -> str:
    """Return up to eight digits of a time of FHIR or HL7; none if it is something else."""
    digits = time.replace("-", "")[:8]
    return digits if digits.isdecimal() else ""
