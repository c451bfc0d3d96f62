"""``caretrace consent import`` and ``try``: reads a consent from a FHIR document, and tries a draft on past reads."""

import dataclasses
import json
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click
from msgspec import structs

from cli.client import Json, part_of
from cli.command import Verb
from cli.consent import may_refuse
from cli.errors import CliError, usage_error
from cli.lookup import find_did, with_names
from cli.options import FILE, concerned, reading, writing
from cli.output import Answer, facts, short, table, to_the_second
from cli.provisions import ConsentOptions, ledger_name, limits, provision_of, purpose, wanted, with_tags
from cli.session import Session
from cli.wallet import Key, Wallet
from cli.writing import CommittedTransaction, write
from node.fhir.consent import Stated, consent_in, read_consent, with_labels_meant
from node.fhir.elements import FhirError, Names, once_each
from node.keys.did import encode_did
from storage.schema.codes import PLACEHOLDERS, placeholder
from storage.schema.consent import ConsentGranted, Exclude, ExclusionSet, Grant, Provision
from storage.schema.things import Thing

# --- Importing a document ---------------------------------------------------------------------------------------------


_FILE_BYTES_MAX = 1 << 20


def _documented(function: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options that reading a FHIR Consent needs to a command."""
    references = click.option(
        "--refer",
        "references",
        metavar="REFERENCE=WHO",
        multiple=True,
        help="Meaning of a reference in the document: Patient/17=pia, Organization/3=south, Observation/5=r-mfrgg.",
    )
    rules_only = click.option(
        "--rules-only", is_flag=True, help="Leave out the parts that are not rules, such as the signed paper."
    )
    purposes = click.option(
        "--for-purpose",
        "stated_purposes",
        metavar="CODE",
        multiple=True,
        help="Purpose, if the document names none.",
    )
    return references(rules_only(purposes(function)))


def _hint(error: FhirError) -> str | None:
    return {
        "fhir.more_than_rules": "keep the document, and give --rules-only",
        "fhir.unknown_reference": "say who it is, for example --refer Patient/17=pia --refer Organization/3=south",
        "consent.purpose_empty": "say what for: --for-purpose TREAT",
    }.get(error.code)


def _read_document(
    session: Session, file: Path, references: Sequence[str], purposes: Sequence[str], *, rules_only: bool
) -> Stated:
    """Read a FHIR Consent from a file; ``purposes`` apply to permissions without a purpose.

    Raises:
        CliError: it is not JSON, has an unknown reference, or contains more than rules.
        FhirError: it contains something that CareTrace cannot enforce.
    """
    try:
        with file.open("rb") as content:
            data = content.read(_FILE_BYTES_MAX + 1)
        resource = json.loads(data if len(data) <= _FILE_BYTES_MAX else b"", object_pairs_hook=once_each)
    except FhirError:
        raise
    except (ValueError, RecursionError):
        raise usage_error(f"{file} is not a JSON file of at most {_FILE_BYTES_MAX} bytes") from None
    resource, passed_over = consent_in(resource)
    names = Names(f"urn:caretrace:{session.genesis.chain_id.hex()}", dict(_meant(session, each) for each in references))
    left_out, reasons = passed_over, list[FhirError]()
    stated = None
    try:
        stated = read_consent(
            resource, Names(names.system, names.references, placeholder), tuple(map(purpose, purposes))
        )
        left_out += stated.left_out
        if not stated.is_active:
            reasons.append(FhirError("fhir.not_enforced", "Consent.status", "must be active"))
    except FhirError as error:
        left_out += error.left_out
        reasons += error.reasons
    if left_out and not rules_only:
        detail = f"the ledger cannot store {', '.join(left_out)}; keep the document, and give --rules-only"
        reasons.append(FhirError("fhir.more_than_rules", left_out[0], detail))
    if stated is None or reasons:
        raise _refusal(reasons)
    patient, performer = encode_did(stated.patient), encode_did(stated.performer)

    def tagged(call: Grant | Exclude) -> Provision:
        meant = with_labels_meant(call.provision, PLACEHOLDERS, placeholder)
        return with_tags(
            session, patient, meant, lambda: session.key(performer), is_exclusion=isinstance(call, Exclude)
        )

    tree = tagged(stated.call)
    exclusion = stated.exclusion
    if exclusion is not None:
        exclusion = structs.replace(exclusion, provision=tagged(exclusion))
    return dataclasses.replace(
        stated, call=structs.replace(stated.call, provision=tree), exclusion=exclusion, left_out=tuple(left_out)
    )


def _refusal(reasons: Sequence[FhirError]) -> CliError:
    """Return all faults of a document as one error, with the first fault's code and element."""
    error = FhirError.all_of(reasons)
    said = [{"code": each.code, "field": each.field, "message": str(each)} for each in error.reasons]
    hints = dict.fromkeys(hint for each in error.reasons if (hint := _hint(each)))
    return CliError(error.code, str(error), field=error.field, hint="; ".join(hints) or None, facts={"reasons": said})


def _meant(session: Session, text: str) -> tuple[str, str]:
    reference, equals, name = text.rpartition("=")
    if not equals or not reference or not name:
        raise usage_error(f"{text!r} must have the form REFERENCE=PERSON", "--refer Patient/17=pia")
    return reference, ledger_name(session, name)


@click.command(
    "import",
    cls=Verb,
    example=(
        "caretrace consent import consent.json --refer Patient/17=pia --rules-only --node north\n"
        "caretrace consent show c-mfrgg --format fhir --node north > consent.json"
    ),
)
@click.argument("file", metavar="FILE", type=FILE)
@_documented
@writing
def import_consent(
    session: Session,
    file: Path,
    references: tuple[str, ...],
    stated_purposes: tuple[str, ...],
    rules_only: bool,
) -> Answer:
    """Grant or exclude what an HL7 FHIR R4 Consent says (IHE Privacy Consent on FHIR).

    Its performer signs: the patient, or a delegate. A document that denies becomes an exclusion. If it also permits
    exceptions, it becomes an exclusion and a grant. If it contains rules that CareTrace cannot enforce, the command
    refuses it and names them all. Parts that are not rules must be left out with --rules-only.
    """
    stated = _read_document(session, file, references, stated_purposes, rules_only=rules_only)
    key = session.key(encode_did(stated.performer))
    left_out: dict[str, object] = {"left_out": list(stated.left_out)}
    if stated.exclusion is None:
        sent = _send_call(session, key, stated.call, left_out)
        return dataclasses.replace(sent, note=_ONLY_EXCLUDED) if stated.lacks_purpose else sent
    # First the exclusion: if the grant fails, nobody can read too much.
    excluded = _send_call(session, key, stated.exclusion, {})
    said = {name: excluded.fields[name] for name in ("exclusion",) if name in excluded.fields}
    said["exclusion_transaction"] = excluded.fields["transaction"]
    try:
        granted = _send_call(session, key, stated.call, left_out)
    except CliError as error:
        error.facts |= said
        error.message += f"\nThe exclusion in this document was sent: {' '.join(map(str, said.values()))}"
        raise
    return Answer(granted.fields | said, f"{facts(said.items())}\n{granted.text}")


_ONLY_EXCLUDED = (
    "the document names no purpose, so nothing is granted to those whom it exempts from the exclusion. To let them "
    "read: caretrace consent grant --to WHO --purpose TREAT"
)


def _send_call(session: Session, key: Key, call: Grant | Exclude, more: dict[str, object]) -> Answer:
    def made(committed: CommittedTransaction) -> dict[str, object]:
        if isinstance(call, Grant):
            return {"consent": Thing.CONSENT.id(committed.event(ConsentGranted).consent)} | more
        return {"exclusion": Thing.EXCLUSION.id(committed.event(ExclusionSet).exclusion)} | more

    return write(session, key, "consent.grant" if isinstance(call, Grant) else "consent.exclude", call, made)


# --- Trying a draft ---------------------------------------------------------------------------------------------------


_DECISIONS = {"permit": "would permit", "deny": "would refuse", "none": "says nothing"}


@click.command(
    "try",
    cls=Verb,
    example=(
        "caretrace consent try --patient pia --to south/physician --purpose TREAT --except PSY --node north\n"
        "caretrace consent try --exclude --patient pia --to south --node north\n"
        "caretrace consent try --fhir consent.json --refer Patient/17=pia --rules-only --node north"
    ),
)
@click.option("--patient", "who", metavar="PATIENT", help="The patient: name or DID.")
@click.option("--exclude", "is_exclusion", is_flag=True, help="Try an exclusion, not a grant.")
@wanted
@limits
@click.option("--fhir", "file", metavar="FILE", type=FILE, help="Try this FHIR R4 Consent instead.")
@_documented
@reading
@concerned
def try_draft(
    session: Session,
    who: str | None,
    is_exclusion: bool,
    stated: ConsentOptions,
    uses: int | None,
    records_max: int | None,
    file: Path | None,
    references: tuple[str, ...],
    stated_purposes: tuple[str, ...],
    rules_only: bool,
) -> Answer:
    """Try a consent on earlier requests, without granting anything.

    For each request, the command shows its actual result, the result with this draft alone, and the provision that
    decides. It also names an exclusion in force that would still forbid the access. If a FHIR document becomes an
    exclusion and a grant, both are tried.
    """
    if (who is None) is (file is None):
        raise usage_error("name a patient or a FHIR file", "--patient PATIENT, or --fhir FILE")
    drafts: list[Grant | Exclude]
    if file is not None:
        document = _read_document(session, file, references, stated_purposes, rules_only=rules_only)
        patient, drafts = encode_did(document.patient), document.calls
    else:
        assert who is not None, "one of the two is given"
        patient = find_did(session, who)
        provision = provision_of(session, patient, "deny" if is_exclusion else "permit", stated)
        drafts = [Exclude(provision, False) if is_exclusion else Grant(provision, uses, None, records_max)]
    *before, answer = [_tried(session, patient, each) for each in drafts]
    for exclusion in before:
        fields = answer.fields | {"exclusion": exclusion.fields}
        text = f"The exclusion in this document:\n{exclusion.text}\n\nThe grant in it:\n{answer.text}"
        answer = Answer(fields, text, answer.note)
    return answer


def _tried(session: Session, patient: str, draft: Grant | Exclude) -> Answer:
    kind = "exclude" if isinstance(draft, Exclude) else "grant"
    fields = session.node.post_msgpack("/v1/consents/try", draft, Json, patient=patient, kind=kind)
    readings = part_of(fields, "readings", list[Json])
    counts = Counter(str(each.get("decision")) for each in readings)
    summary = {word: counts[word] for word in _DECISIONS}
    said = ", ".join(f"{_DECISIONS[word]} {count}" for word, count in summary.items())
    columns = ["TIME (UTC)", "WHO", "RECORD", "CATEGORY", "PURPOSE", "THEN", "THE DRAFT", "BECAUSE"]
    wallet = with_names(session, (str(each.get("actor")) for each in readings))
    text = table(columns, [_tried_row(wallet, each) for each in readings], "there are no earlier requests")
    elsewhere = sorted({member for each in readings for member in each.get("may_refuse") or ()})
    text += f"\n\nof {len(readings)}: {said}" if readings else ""
    return Answer(fields | summary, text, may_refuse(elsewhere))


def _tried_row(wallet: Wallet, each: Json) -> list[object]:
    return [
        to_the_second(each.get("time")),
        wallet.shown(str(each.get("actor"))),
        short(each.get("record")),
        each.get("category"),
        each.get("purpose"),
        "permitted" if each.get("outcome") == "ok" else each.get("code"),
        _DECISIONS.get(str(each.get("decision"))),
        f"{each.get('because')}{_still_excluded(each)}",
    ]


def _still_excluded(each: Json) -> str:
    excluded_by = each.get("excluded_by")
    return f"; but {short(excluded_by)}, an exclusion in force, still forbids it" if excluded_by else ""
