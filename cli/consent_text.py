"""Writes what a consent or an exclusion does: as a sentence, as a row of ``consent list``, and as a tree.

A rule is a tree of *provisions*. The *root* says whom and what it is about, and a provision within another makes an
exception. Of those that match a request, the deepest decides, and at equal depth a denial.

A row and a sentence have one line, so they flatten the tree. Each provision below the root becomes a *clause*, with the
conditions of all provisions between it and the root. Clauses are sorted so that the last one that matches decides.
Their first word says what they do:

* "not" takes something out of the rule: a denial in a consent, or a permit in an exclusion.
* "only" names the first thing that the rule applies to, where the root itself has the opposite effect.
* "but" puts something back after a "not", and "and" adds to the clause before it.

A consent such as "nobody but west" is shown as one to west, where that means the same. A *tag* is a sensitivity label
in the ledger's opaque form. The node names the labels that it knows, and the text says so if it cannot name them.

Example: A consent permits south, denies genetics within that, and permits Ben within the denial. Its limits read "not
genetics; but genetics, ben".
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from typing import NamedTuple

import msgspec
from msgspec import structs

from caretrace.answers.consent import Consent, Provision, ReadCheck
from caretrace.client.http import Hex, response_field
from caretrace.client.lookup import call_operation
from caretrace.client.session import Session
from caretrace.client.wallet import Wallet
from caretrace.operations.consent import CONSENT, OneConsent
from caretrace.protocol.codes import ACTIONS, CATEGORIES, PURPOSES, Effect, is_rule_mark, labels_meant
from caretrace.protocol.ids import IdKind, kind_of_id
from cli.layout import format_fields, in_local_time, short_id
from cli.lookup import grantees, practitioners_in, wallet_with_display_names
from cli.summary import format_count, format_list, format_local_time

CONSENT_COLUMNS = ["CONSENT", "STATUS", "EFFECT", "TO", "PURPOSE", "CATEGORY", "LIMITS", "UNTIL", "USES"]
_CODES = ("purposes", "categories", "actions")
_VERBS = {"share": "keep copies of"}
# Why a recipient cannot use an active consent now, by the ``reason`` of a ``DormantRecipient``.
_DORMANT_REASONS = {
    "revoked": "the hospital has revoked their enrolment",
    "expired": "their enrolment has expired",
    "not-yet-valid": "their enrolment has not begun",
    "removed": "the hospital has left the network",
    "used-up": "all reads are used",
    "withdrawn": "the patient has withdrawn",
    "needs-patient": "after a withdrawal from a study, only the patient can consent",
    "new-version": "the study has changed, and needs a new consent",
    "study-closed": "the study is not open",
    "no-leader": "its researcher is no longer enrolled for it",
    "export-only": "a study with criteria reads no single records",
}
_DECIDED_BY = re.compile(r"([cx]-\w+), (?:the consent itself|(provision [\d.]+)), ([^:]+): (?:permit|deny)(?:; .*)?")
"""A node's explanation of a check: the rule, the provision in it, what that does, and its conditions as codes."""


class _Clause(NamedTuple):
    """A provision below the root. It applies if all of ``path`` match, from the root's child down to itself."""

    is_denial: bool
    path: tuple[Provision, ...]


def consent_status_text(consent: Consent) -> str:
    """Return the status of a consent, or ``paused`` if it permits nothing now."""
    return "paused" if consent.dormant or consent.paused else consent.status


def consent_row(wallet: Wallet, consent: Consent) -> list[object]:
    """Return a consent or an exclusion as a row. Of the clauses among its limits, the last one that matches decides."""
    is_grant = consent.kind == "consent"
    root, clauses = _root_and_clauses(consent)
    limits = [*_format_root_limits(root, is_grant=is_grant), *_format_clauses(wallet, root, clauses, is_grant=is_grant)]
    limits += _other_limits(wallet, consent)
    return [
        consent.consent,
        consent_status_text(consent),
        "permit" if is_grant else "deny",
        _named_people(wallet, root) or "everyone",
        root.purposes or "all",
        root.categories or ("?" if consent.withheld else "all"),
        "; ".join(limits),
        root.period.end,
        consent.uses,
    ]


def fetch_consent_sentence(session: Session, consent: str) -> str:
    """Fetch a consent or an exclusion by its whole id, and say what it does."""
    found, _ = call_operation(session, CONSENT, OneConsent(consent))
    people = [found.patient, *practitioners_in(found.provision)]
    return format_consent_sentence(wallet_with_display_names(session, people, with_hospitals=True), found)


def format_consent_sentence(wallet: Wallet, consent: Consent) -> str:
    """Say what a consent or an exclusion does. It has all that the row has, except the id and the status."""
    is_grant = consent.kind == "consent"
    root, _ = _root_and_clauses(consent)
    limits = _format_limits(wallet, consent)
    rule = _format_rule(wallet, consent, root)
    if (root.effect == "permit") is not is_grant:
        # Only its clauses have an effect, so the root alone would say the opposite.
        rule = f"Within limits, {rule}"
    elif _format_record_limits(root) or consent.withheld:
        rule = _format_rule(wallet, consent, root, "some of ")
    return f"{rule}. Limits: {'; '.join(limits)}." if limits else f"{rule}."


def _format_limits(wallet: Wallet, consent: Consent) -> list[str]:
    root, clauses = _root_and_clauses(consent)
    limits = _format_record_limits(root)
    limits += _format_clauses(wallet, root, clauses, is_grant=consent.kind == "consent")
    limits += [f"{format_count(consent.uses, 'read')} each"] if consent.uses else []
    return [*limits, *_other_limits(wallet, consent)]


def format_rule_grantees(wallet: Wallet, consent: Consent) -> str:
    """Name whom a consent or an exclusion is about."""
    root, _ = _root_and_clauses(consent)
    if consent.kind == "consent" and root.effect == "deny":
        return "some people"  # Only its clauses permit anything.
    return format_list([_format_grantee(wallet, each) for each in grantees(root)]) or "everybody"


def format_rule_as_act(wallet: Wallet, consent: Consent, made: datetime) -> str:
    """Say briefly what a patient has done by a consent or an exclusion. It names no hidden topic."""
    root, clauses = _root_and_clauses(consent)
    who = format_rule_grantees(wallet, consent)
    is_limited = bool(clauses or _format_record_limits(root) or consent.withheld or consent.uses or consent.records_max)
    if consent.kind == "consent":
        verbs = format_list([_VERBS.get(each, each) for each in root.actions or ACTIONS])
        kinds = format_categories(root.categories) if root.categories or verbs != "read" else ""
        purposes = format_list([PURPOSES.get(each, each) for each in root.purposes])
        words = [" ".join(filter(None, ("let", who, verbs, kinds, purposes and f"for {purposes}")))]
        words += ["within limits"] if is_limited else []
    else:
        is_for_some_uses = root.purposes or {*(root.actions or ACTIONS)} != {*ACTIONS}
        if is_for_some_uses or clauses:
            words = [f"restricted access for {who}"]
        else:
            words = [f"hid some records from {who}" if is_limited or root.categories else f"blocked {who}"]
    for word, time in (("from", root.period.start), ("until", root.period.end)):
        if time:
            day = in_local_time(datetime.fromisoformat(time))
            words.append(f"{word} {day.day} {day:%b}" + f" {day.year}" * (day.year != in_local_time(made).year))
    return ", ".join(words)


def _format_rule(wallet: Wallet, consent: Consent, root: Provision, some: str = "") -> str:
    people = [_format_grantee(wallet, each) for each in grantees(root)]
    is_grant = consent.kind == "consent"
    if people:
        who = f"{format_list(people)} {'may' if is_grant else 'may not'}"
    else:
        who = "everybody may" if is_grant else "nobody may"
    last = "and" if is_grant else "or"
    verbs = format_list([_VERBS.get(each, each) for each in root.actions or ACTIONS], last)
    kinds = format_categories(root.categories, last)
    purposes = format_list([PURPOSES.get(each, each) for each in root.purposes], last)
    words = [who, verbs, f"{some}{wallet.shown(consent.patient)}'s {kinds}", purposes and f"for {purposes}"]
    words += [
        f"{word} {format_local_time(time)}"
        for word, time in (("from", root.period.start), ("until", root.period.end))
        if time
    ]
    return " ".join(filter(None, words))


def format_categories(categories: Sequence[str], last: str = "and") -> str:
    """Write ``laboratory results and medicines``, or ``records`` if there is no category."""
    return (
        format_list([CATEGORIES[each].display if each in CATEGORIES else each for each in categories], last)
        or "records"
    )


def _format_grantee(wallet: Wallet, grantee: str) -> str:
    if (kind := kind_of_id(grantee)) in (IdKind.TEAM, IdKind.STUDY) and kind.is_id(grantee):
        return f"the {kind.noun} {short_id(grantee)}"
    member, _, role = grantee.partition("/")
    return f"each {role} at {member}" if role else wallet.shown(grantee)


def _root_and_clauses(consent: Consent) -> tuple[Provision, list[_Clause]]:
    root = consent.provision
    # This is the policy's order: the deepest provision decides, and at equal depth a denial.
    clauses = sorted(_clauses(root), key=lambda each: (len(each.path), each.is_denial))
    return _as_permit(root, clauses) if consent.kind == "consent" and root.effect == "deny" else (root, clauses)


def _clauses(parent: Provision, above: tuple[Provision, ...] = ()) -> Iterator[_Clause]:
    for inner in parent.provisions:
        yield _Clause(inner.effect == "deny", (*above, inner))
        yield from _clauses(inner, (*above, inner))


def _as_permit(root: Provision, clauses: list[_Clause]) -> tuple[Provision, list[_Clause]]:
    """Turn a grant such as "nobody but west" into one to west, if it has one permit and the columns can show it."""
    permits = [each for each in clauses if not each.is_denial]
    if len(permits) != 1 or len(permits[0].path) != 1:
        return root, clauses
    (inner,) = permits[0].path
    outer = _stated(root)
    stated = _stated(inner)
    # The fields in which the two differ. They merge only if the permit just narrows the root's lists of codes.
    both = {name for name in stated.keys() & outer.keys() - {"effect"} if outer[name] != stated[name]}
    is_within = all(name in _CODES and {*getattr(inner, name)} <= {*getattr(root, name)} for name in both)
    if not is_within or (grantees(root) and grantees(inner)):
        return root, clauses
    denials = (each.path[1:] if each.path[0] is inner else each.path for each in clauses if each.is_denial)
    return structs.replace(root, **stated), [_Clause(True, path) for path in denials]


def _stated(provision: Provision) -> dict[str, object]:
    """Return the fields of a provision that say something, without the provisions in it."""
    return {name: value for name, value in structs.asdict(provision).items() if name != "provisions" and _says(value)}


def _format_clauses(wallet: Wallet, root: Provision, clauses: Sequence[_Clause], *, is_grant: bool) -> Iterator[str]:
    """Describe the clauses that can change the root's decision, and those that change it back."""
    before = ""
    for is_denial, path in clauses:
        is_opposite = is_denial is not (root.effect == "deny")
        if is_opposite or before:
            before = "not" if is_denial is is_grant else {"": "only", "not": "but"}.get(before, "and")
            said = [words for each in path for words in _conditions(wallet, each)]
            yield f"{before} {', '.join(said) or 'anything'}"


def _format_root_limits(root: Provision, *, is_grant: bool) -> list[str]:
    """Describe the root's limits that have no column. Unless it says so, a grant is to read, an exclusion for all."""
    actions = root.actions or list(ACTIONS)
    is_usual = set(actions) == ({"read"} if is_grant else set(ACTIONS))
    said = [] if is_usual else [f"to {' and '.join(actions)}"]
    return [*said, *_format_record_limits(root), *([f"from {root.period.start}"] if root.period.start else [])]


def _conditions(wallet: Wallet, provision: Provision) -> list[str]:
    """Describe each condition of a provision below the root."""
    lists = [
        ("", _named_people(wallet, provision)),
        ("for ", provision.purposes),
        ("", provision.categories),
        ("to ", provision.actions),
    ]
    period = provision.period
    times = [f"{word} {time}" for word, time in (("from", period.start), ("until", period.end)) if time]
    return [
        *(word + " or ".join(values) for word, values in lists if values),
        *_format_record_limits(provision),
        *times,
    ]


def _format_record_limits(provision: Provision) -> list[str]:
    days = provision.days
    said = [f"labelled {_label_names(provision)}"] if provision.tags else []
    said += [format_count(len(provision.records), "record")] if provision.records else []
    return said + ([f"records of {days.start or '...'} to {days.end or '...'}"] if _says(days) else [])


def _other_limits(wallet: Wallet, consent: Consent) -> Iterator[str]:
    if consent.withheld:
        yield "conditions are hidden from you"
    if consent.takes_part:
        yield "as a participant, also in exports"
    if consent.with_names:
        yield "with the patient's name"
    if most := consent.records_max:
        yield f"at most {most} record{'' if most == 1 else 's'} each"
    if consent.emergency:
        yield "in emergencies too"
    if consent.delegate:
        less = ", without what is hidden from them" if consent.delegate_excluded else ""
        yield f"by {wallet.shown(consent.delegate)}{less}"
    if consent.signed_period and consent.status in ("active", "pending"):
        yield "ends 90 days after the guardianship" if consent.by_guardian else "ends with the delegation"
    if consent.paused_for:
        yield f"paused for {', '.join(map(wallet.shown, consent.paused_for))}"
    for each in consent.dormant_for:
        if each.recipient not in consent.paused_for:
            yield f"paused for {wallet.shown(each.recipient)} ({_DORMANT_REASONS.get(each.reason, each.reason)})"


def _says(value: object) -> bool:
    return any(structs.astuple(value)) if isinstance(value, msgspec.Struct) else bool(value)


def _named_people(wallet: Wallet, provision: Provision) -> list[str]:
    return [*map(wallet.shown, grantees(provision))]


def _label_names(provision: Provision) -> str:
    """Name the labels of a provision, without those that another one in it includes."""
    effect: Effect = "deny" if provision.effect == "deny" else "permit"
    # The label that the user named comes first. Labels for the same thing include each other.
    named = list[str]()
    included = set[str]()
    for label in provision.labels:
        if label not in included:
            named.append(label)
        included.update(labels_meant(label, effect))
    if any(is_rule_mark(bytes.fromhex(tag)) for tag in response_field({"tags": provision.tags}, "tags", list[Hex])):
        # The other tags are fillers, and the same labels under the keys of other hospitals.
        return ", ".join(named) or "(unknown to this node)"
    if strange := len(provision.tags) - len(provision.labels):
        named.append(f"({strange} unknown to this node)")
    return ", ".join(named)


def format_provision_tree(wallet: Wallet, provision: Provision, name: str, depth: int = 0) -> str:
    """Show a provision with all provisions in it."""
    lines = [f"{'  ' * depth}{name}: {provision.effect}"]
    lines += [f"{'  ' * depth}  {format_fields([each])}" for each in _criteria(wallet, provision)]
    lines += [
        format_provision_tree(
            wallet, each, f"{'and' if each.effect == provision.effect else 'but'} {number}", depth + 1
        )
        for number, each in enumerate(provision.provisions, start=1)
    ]
    return "\n".join(lines)


def format_provision_outline(wallet: Wallet, kind: str, provision: Provision, path: tuple[int, ...] = ()) -> str:
    """Show the provisions of a consent or an exclusion in words, under the numbers that a check names."""
    verb, effect = ("permit", "permit") if kind == "consent" else ("forbid", "deny")
    subject = f"Within that, provision {'.'.join(map(str, path))}" if path else f"The {kind}"
    period = provision.period
    days = provision.days
    conditions = {
        "who": [_format_grantee(wallet, each) for each in grantees(provision)],
        "to": provision.actions,
        "for": [PURPOSES.get(each, each) for each in provision.purposes],
        "categories": provision.categories,
        "records labelled": provision.tags and _label_names(provision),
        "records": [*map(short_id, provision.records)],
        "records from": days.start,
        "records up to": days.end,
        "from": period.start and format_local_time(period.start),
        "until": period.end and format_local_time(period.end),
    }
    margin = "  " * len(path)
    stated = format_fields((f"{margin}  {name}", value or None) for name, value in conditions.items())
    heading = f"{margin}{subject} {f'{verb}s' if provision.effect == effect else f'does not {verb}'}"
    lines = [f"{heading}:\n{stated}" if stated else f"{heading} access."]
    lines += [
        format_provision_outline(wallet, kind, each, (*path, at)) for at, each in enumerate(provision.provisions, 1)
    ]
    return "\n".join(lines)


def explain_access_decision(session: Session, decided: ReadCheck) -> dict[str, object]:
    """Say which rule decides a check, and what it says. Any other explanation is shown as the node sent it."""
    found = _DECIDED_BY.fullmatch(decided.because or "")
    if not found:
        return {"why": decided.because or decided.message}
    rule, provision, effect = found.groups()
    name = f"the {'exclusion' if IdKind.EXCLUSION.is_id(rule) else 'consent'} {rule}"
    subject = f"{provision} of {name}" if provision else name
    return {"why": f"{subject} {effect}", "it says": fetch_consent_sentence(session, rule)}


def _criteria(wallet: Wallet, provision: Provision) -> Iterable[tuple[str, object]]:
    for name, value in _stated(provision).items():
        if name == "practitioners":
            yield name, [*map(wallet.shown, provision.practitioners)]
        elif name == "tags":
            yield "labels", _label_names(provision)
        elif name not in ("effect", "labels"):
            yield name, msgspec.to_builtins(value)
