"""``caretrace patient export``: writes a patient's whole chart to a folder.

The folder has the records, the consents, the trail and the access history, with their proofs. It also has genesis, the
chain of epochs and a verifier, so that anybody can check it without CareTrace. ``cli/offline/README.txt`` explains its
files. "Looks" are access events, and "repeats" are further reads with one permit.

A person may have several charts. A *linked* one has another key of hers, and an *activated* one opens with this key.
Each that can be read here is exported to a folder in ``other-charts``. The rest are *uncovered*: the export names them,
and adds the proofs of their trails where it can.

* The order matters. Exporting a record is a read, so the records come before the trail, which then has these reads too.
* An export can be continued. A record is fetched again only if its file is missing or has another digest, and a stored
  receipt is verified again.
* A record, a hospital's log or the list of implants that cannot be fetched is reported, and the patient gets the rest.
* A ZIP file is built in a hidden folder, and is packed only when another try would bring no more records. Until then,
  the next run needs that folder.
* A delegate from whom something is hidden gets a part of the trail, without a proof. ``WITHHELD.txt`` says so.

Example: South is not reachable, and holds 2 of Pia's 40 records. The export has 38, and fails with the exit code for an
unreachable node. The same command later fetches only those two records.
"""

import json
import os
import shutil
from dataclasses import asdict
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path
from typing import Any
from urllib.parse import quote
from zipfile import ZIP_DEFLATED, ZipFile

import click
import msgspec

from caretrace.answers.gaps import RecordGap
from caretrace.answers.product import PatientImplants
from caretrace.answers.record import Record
from caretrace.answers.worklist import OwnChart
from caretrace.client.behind import describe_old_state
from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json, convert_response
from caretrace.client.lookup import fetch_person, find_did, find_signing_key_for_patient
from caretrace.client.many_reads import BatchRecordReader, RecordToRead
from caretrace.client.own_charts import (
    PatientAccount,
    describe_uncovered,
    find_account,
    name_other_charts,
    readable_here,
)
from caretrace.client.passes import sign_pass
from caretrace.client.record_lists import (
    format_gap_warnings,
    gap_json_fields,
    has_transient_gap,
    list_records,
    wait_for_ehr_sync,
)
from caretrace.client.session import Session
from caretrace.client.trail import (
    TRANSACTIONS,
    VerifiedTrail,
    fetch_entry_receipt,
    fetch_whole_trail,
    lost_periods_within,
    verify_matched_trail,
    verify_trail,
)
from caretrace.client.wallet import Key
from caretrace.keys.did import encode_did, parse_did
from caretrace.keys.private_file import private_writer, write_private
from caretrace.operations.consent import CONSENT, CONSENT_AS_FHIR
from caretrace.operations.product import PATIENT_IMPLANTS
from caretrace.operations.trail import PATIENT_TRAIL
from caretrace.paths import exists, is_file, rglob
from caretrace.protocol.codec import encode
from caretrace.protocol.receipt import ReceiptError
from caretrace.protocol.refusals import WITHHELD
from caretrace.protocol.study import EXPORT_ACTION
from caretrace.text import printable
from cli.access_log import (
    AccessReportFetcher,
    build_access_report_output,
    build_listing_auth_query,
    fetch_permit_reuse_report,
)
from cli.command import CliCommand, CommandResult
from cli.encrypted_research import fetch_research_status, supports_encrypted_rules
from cli.layout import format_fields, is_brief, plain_layout
from cli.options import with_signing_session
from cli.progress import Progress
from cli.record_files import add_file_extensions
from cli.summary import StatusMark, format_count, format_local_time
from cli.trail_formats import FIELDS, as_csv, as_excel_tsv, parse_trail_entry
from cli.trail_gaps import noting_gaps
from cli.verifier_files import OFFLINE, write_verifier
from node.hospital.access_log.entries import LogMismatchError

# --- The exported chart -----------------------------------------------------------------------------------------------


# HL7's purpose of use "patient requested".
_OWN_REQUEST = "PATRQT"
_GAPS_FILE = "INCOMPLETE.txt"
_WITHHELD_FILE = "WITHHELD.txt"
_UNPROVED_MESSAGE = "the proof does not cover the patient's other charts; looks.txt lists their accesses, not verified"
_WITHHELD_MESSAGE = (
    "Some records may be hidden from the person who made this export. It lacks these records, their lines of the "
    "trail, some consents, and research. The trail has no proof."
)


def _folder_of(export: Path, chart: str) -> Path:
    """Create the folder of one of the patient's other charts within an export."""
    folder = export / "other-charts" / parse_did(chart).hex()[:12]
    for each in (folder.parent, folder):
        each.mkdir(mode=0o700, exist_ok=True)
    return folder


# ``scripts/verify_export.py`` reads these files, and the README explains them. Change both with a name or a form.
class ChartExporter:
    """The folder of one patient's chart."""

    def __init__(self, session: Session, key: Key, patient: str, folder: Path) -> None:
        """Write the chart of ``patient`` (a DID) to an existing folder; ``key`` is the patient's, or a delegate's."""
        self._session = session
        self._key = key
        self._patient = patient
        self._folder = folder
        self._verified = set[str]()
        self._other_trails: dict[str, list[Json]] = {}
        self.is_withheld = False
        self.unproved_charts: list[str] = []
        for name in ("records", "receipts"):
            (folder / name).mkdir(mode=0o700, exist_ok=True)
        session.keep_receipt = self._keep_receipt

    def write_trail(self) -> VerifiedTrail:
        """Verify and write the patient's trail, with its proof if the network has one.

        A delegate from whom something is hidden gets a part of the trail, without a proof.
        """
        (self._folder / _WITHHELD_FILE).unlink(missing_ok=True)
        try:
            found = verify_trail(
                self._session, self._patient, {}, lambda each: self._require_receipt(each).read_bytes()
            )
        except CareTraceError as error:
            if error.code != WITHHELD:
                raise
            self.is_withheld = True
            write_private(self._folder / _WITHHELD_FILE, f"{_WITHHELD_MESSAGE}\n".encode(), replace=True)
            found = VerifiedTrail(lines=self._lines())
        if found.is_cut:
            hint = "try again later, or at the node of another member"
            raise CareTraceError("history.incomplete", "this node lacks the oldest blocks of the trail", hint=hint)
        if found.proof is None:
            (self._folder / "trail.proof").unlink(missing_ok=True)
        else:
            write_private(self._folder / "trail.proof", encode(found.proof), replace=True)
        trail_entries = found.lines
        self._write_json("trail.json", trail_entries)
        write_private(self._folder / "trail.csv", (as_csv(trail_entries, FIELDS) + "\n").encode(), replace=True)
        write_private(self._folder / "trail-excel.csv", as_excel_tsv(trail_entries, FIELDS), replace=True)
        return found

    def write_matched_trails(self, account: PatientAccount) -> None:
        """Verify the trails of the patient's charts whose records are not exported, and write their proofs."""
        # ``OwnChart`` defines the statuses. A pass, signed with this key, shows the node that the patient asks.
        for chart in (each.patient for each in account.uncovered if each.patient and each.status != "linked"):
            passes = [sign_pass(self._session, self._key, self._patient)]
            found = verify_matched_trail(self._session.asking_as(chart), chart, {}, passes)
            if found and found.proof and found.is_complete:
                write_private(_folder_of(self._folder, chart) / "trail.proof", encode(found.proof), replace=True)
                self._other_trails[chart] = found.lines

    def load_activated_trails(self, account: PatientAccount) -> None:
        """Take the verified trails of the activated charts, which were exported before this one."""
        for chart in (each.patient for each in account.activated if each.patient != self._patient):
            folder = _folder_of(self._folder, chart)
            if exists(folder / "trail.proof"):
                self._other_trails[chart] = json.loads((folder / "trail.json").read_text())

    def write_repeats(self) -> int:
        """Write the repeated reads in this node's log, with their proof; return how many there are.

        The files from earlier exports at other hospitals stay.

        Raises:
            CareTraceError: the node cannot show its log, or the log does not match its checkpoints.
        """
        found = fetch_permit_reuse_report(self._session, self._patient, {})
        pages = found.pages
        if found.reads or pages[0].lost:
            name = f"repeats/{pages[0].member}"
            (self._folder / "repeats").mkdir(mode=0o700, exist_ok=True)
            write_private(self._folder / f"{name}.proof", msgspec.json.encode(pages), replace=True)
            self._write_json(f"{name}.json", found.fields)
        return len(found.reads)

    def write_access_history(self, trail_entries: list[Json]) -> tuple[int, CareTraceError | None]:
        """Write the access history, with the proofs of the hospitals' logs. ``trail_entries`` is the verified trail.

        Return the number of its entries, and why a log could not be checked. The list says which ones were.

        Raises:
            CareTraceError: the node cannot show the list.
        """
        looks = AccessReportFetcher(self._session, self._patient, signer=self._key, may_prompt=True)
        failure = None
        found = looks.fetch_beside({}, {self._patient: trail_entries, **self._other_trails})
        self.unproved_charts = found.unproved_charts
        try:
            looks.check(found, {})
        except CareTraceError as error:
            failure = error
        folder = self._folder / "looks"
        shutil.rmtree(folder, ignore_errors=True)
        for each in (each for each in found.logs if each.checked):
            folder.mkdir(mode=0o700, exist_ok=True)
            for log in each.logs:
                name = f"{quote(each.member, safe='')}-{quote(log, safe='')}.proof"
                write_private(folder / name, msgspec.json.encode(found.proofs[each.member, log]), replace=True)
        with plain_layout():
            text = click.unstyle(build_access_report_output(self._session, found, "table", is_unfolded=True).text)
        listed = found.fields
        for row in listed["looks"]:
            # As in the trail, the entry of a study's export names no patient. Released verifiers reject it otherwise.
            row["entries"] = [
                each | {"patient": None}
                if (each["action"], each.get("patient")) == (EXPORT_ACTION, self._patient)
                else each
                for each in row["entries"]
            ]
        self._write_json("looks.json", listed)
        write_private(self._folder / "looks.txt", f"{printable(text)}\n".encode(), replace=True)
        return len(found.entries), failure

    def _lines(self) -> list[Json]:
        return fetch_whole_trail(self._session, PATIENT_TRAIL.path(did=self._patient)).entries

    def write_consents(self, trail_entries: list[Json]) -> None:
        """Write every consent and exclusion that the trail names, as the ledger has it now."""
        patients = {
            line.consent: line.patient
            for line in map(parse_trail_entry, trail_entries)
            if line.action in ("grant", "exclude") and line.consent
        }
        node = self._session.node
        consents = dict[str, Json]()
        for consent, patient in patients.items():
            try:
                consents[consent] = node.get(CONSENT.path(consent=consent), Json)
            except CareTraceError as error:
                # The trail also has what the patient signed for a chart for which she no longer acts.
                if error.code != "http.not_yours" or patient == self._patient:
                    raise
        self._write_json("consents.json", [*consents.values()])
        resources = [{"resource": node.get(CONSENT_AS_FHIR.path(consent=each), Json)} for each in consents]
        self._write_json("consents.fhir.json", {"resourceType": "Bundle", "type": "collection", "entry": resources})

    def write_research(self) -> None:
        """Write the patient's research rule, open studies and withdrawals. If encrypted, the trail lacks them."""
        if supports_encrypted_rules(self._session) and not self.is_withheld:
            self._session.open(self._key)
            self._write_json("research.json", fetch_research_status(self._session, parse_did(self._patient)))

    def write_implants(self) -> CareTraceError | None:
        """Write the implants that this node's hospital lists, if any. Return why some may be missing."""
        try:
            found = self._session.node.get(PATIENT_IMPLANTS.path(), PatientImplants, patient=self._patient)
        except CareTraceError as error:
            return error
        name = f"implants/{quote(found.hospital, safe='')}.json"
        (self._folder / name).unlink(missing_ok=True)
        if self.is_withheld:
            return None
        if found.implants:
            (self._folder / "implants").mkdir(mode=0o700, exist_ok=True)
            self._write_json(name, msgspec.to_builtins(found.implants))
        return CareTraceError("http.not_yours", "the hospital withholds its list") if found.withheld else None

    def write_gaps(self, account: PatientAccount) -> list[RecordGap]:
        """Have the hospitals sync the chart from their EHRs. Write and return the remaining gaps."""
        gaps = wait_for_ehr_sync(
            self._session, self._patient, **build_listing_auth_query(self._session, self._key, self._patient)
        )
        gaps = name_other_charts(self._session, account, gaps)
        (self._folder / _GAPS_FILE).unlink(missing_ok=True)
        if gaps:
            text = printable("".join(f"{each}\n" for each in format_gap_warnings(gaps)))
            write_private(self._folder / _GAPS_FILE, text.encode(), replace=True)
        return gaps

    def write_records(self) -> list[Json]:
        """Fetch every missing record; return what is known of each, and the reason if it is still missing."""
        made = [line for line in map(parse_trail_entry, self._lines()) if line.action in ("add-record", "amend-record")]
        added = {line.record: line for line in made if line.record}
        records = ExportManifest(self._folder)
        missing = [
            RecordToRead(record, line.custodian or "")
            for record, line in added.items()
            if not self._is_here(records.known.get(record))
        ]
        shown = self._shown() if missing else {}
        # A delegate's trail also names raw messages, and on the node's socket what is hidden from them.
        unlisted = {each.record for each in missing} - shown.keys()
        missing = [each for each in missing if each.record not in unlisted]
        added = {record: line for record, line in added.items() if record not in unlisted}
        folder = self._folder / "records"
        reads = BatchRecordReader(self._session, self._key, folder.joinpath, _OWN_REQUEST)
        with Progress("fetched", "records") as progress:
            for count, (record, came) in enumerate(
                add_file_extensions(folder, reads.read(missing)), len(added) - len(missing) + 1
            ):
                registered = {"transaction": added[record].transaction, "registered": added[record].transaction}
                name = {"file": f"records/{came.file}"} if came.file else {}
                records.add(shown[record] | registered | asdict(came) | name)
                progress.tell(count, len(added))
        return records.write()

    def _shown(self) -> dict[str, Json]:
        """Return what the ledger says of each record that the signer can read."""
        query = build_listing_auth_query(self._session, self._key, self._patient)
        listed = list_records(self._session, self._patient, **query, for_reader=encode_did(self._key.did))
        return {convert_response(each, Record).record: each for each in listed.records}

    def _is_here(self, record: Json | None) -> bool:
        if not record or not record["file"]:
            return False
        try:
            with (self._folder / record["file"]).open("rb") as file:
                digest = sha256()
                while piece := file.read(1 << 20):
                    digest.update(piece)
        except FileNotFoundError:
            return False
        return bool(digest.hexdigest() == record["sha256"])

    def write_receipts(self, trail_entries: list[Json]) -> int:
        """Fetch and verify the receipt of every transaction that the trail names; return how many there are."""
        named = dict.fromkeys(str(line[name]) for line in trail_entries for name in TRANSACTIONS if line.get(name))
        with Progress("verified", "receipts") as progress:
            for count, transaction in enumerate(named, 1):
                self._require_receipt(transaction)
                progress.tell(count, len(named))
        return len(named)

    def _require_receipt(self, transaction: str) -> Path:
        """Return the file of a verified receipt. Fetch it, unless this export or an earlier one has stored it."""
        if transaction not in self._verified and not self._is_stored(transaction):
            self._keep_receipt(transaction, fetch_entry_receipt(self._session, transaction))
        self._verified.add(transaction)
        return self._receipt(transaction)

    def _keep_receipt(self, transaction: str, data: bytes) -> None:
        # There are several for each record, and a sync for each would take longer than everything else.
        write_private(self._receipt(transaction), data, replace=True, is_durable=False)
        self._verified.add(transaction)

    def _is_stored(self, transaction: str) -> bool:
        try:
            return self._session.verify(self._receipt(transaction).read_bytes()).transaction.id.hex() == transaction
        except FileNotFoundError, ReceiptError:
            return False

    def _receipt(self, transaction: str) -> Path:
        return self._folder / "receipts" / f"{transaction}.receipt"

    def _write_json(self, name: str, value: Any) -> None:
        write_private(self._folder / name, (json.dumps(value, indent=1) + "\n").encode(), replace=True)


# --- caretrace patient export -----------------------------------------------------------------------------------------


_README = "README.txt"


@click.command(
    "export",
    cls=CliCommand,
    example="caretrace patient export --as pia --out my-file --node north\n"
    "caretrace patient export --as pia --out my-file.zip --node north",
)
@click.option("--as", "who", metavar="NAME", help="Who signs: the patient, or a delegate.  [the only key]")
@click.option("--patient", metavar="PATIENT", help="The patient, if a delegate signs.  [the signer]")
@click.option(
    "--out", metavar="FOLDER|FILE.zip", type=click.Path(path_type=Path), required=True, help="Where to write it."
)
@with_signing_session
@noting_gaps
def export_chart(session: Session, who: str | None, patient: str | None, out: Path) -> CommandResult:
    """Export a patient's whole chart: records, consents, and the trail with the hospitals' signatures.

    Each record is read with the patient's key, which appears in the trail like any reading. A README explains the
    files. If the command is interrupted, or a hospital cannot be reached, run it again: it fetches what is missing.

    It includes the charts that you have activated, and your linked charts at this hospital if the wallet has their
    keys. Of your other charts, it names the hospitals, and proves the trails.
    """
    key = find_signing_key_for_patient(session, patient) if patient and not who else session.only_key(who)
    did = find_did(session, patient) if patient else encode_did(key.did)
    if fetch_person(session, did).kind != "patient":
        raise usage_error(
            f"{patient or key.name} is not a patient, and has no chart", "--as PATIENT, or --patient PATIENT"
        )
    is_archive = out.suffix.lower() == ".zip"
    folder = out.with_name(f".{out.name}.unfinished") if is_archive else out
    folder.mkdir(mode=0o700, exist_ok=True)
    if exists(folder / _README) and not exists(folder / "records.json"):
        raise usage_error(f"{folder / _README} exists, and is not part of an export", "--out with a new folder")
    account = (
        readable_here(session, find_account(session, key)) if did == encode_did(key.did) else PatientAccount([], [])
    )
    linked = [_export_linked(session, each, folder) for each in account.linked_keys]
    for chart in account.activated:
        its = _folder_of(folder, chart.patient)
        linked.append(_export(session, key, chart.patient, its, its, PatientAccount([], [], (chart,)), []))
    return _export(session, key, did, folder, out, account, linked)


def _export_linked(session: Session, key: Key, export: Path) -> CommandResult:
    did = encode_did(key.did)
    folder = _folder_of(export, did)
    asking = session.asking_as(did)
    account = readable_here(asking, find_account(asking, key))
    left = (OwnChart(member=each.member, patient=each.patient, status="activated") for each in account.activated)
    return _export(
        asking, key, did, folder, folder, PatientAccount(account.linked_keys, [*account.uncovered, *left]), []
    )


def _export(
    session: Session, key: Key, did: str, folder: Path, out: Path, account: PatientAccount, linked: list[CommandResult]
) -> CommandResult:
    """Write one chart to ``folder``, beside the ``linked`` ones. Pack it if ``out`` is another path."""
    exporter = ChartExporter(session, key, did, folder)
    gaps = exporter.write_gaps(account)
    exporter.write_matched_trails(account)
    exporter.load_activated_trails(account)
    records = exporter.write_records()
    # Before the trail, so that the trail has the permit of each repeated read.
    repeats, failure = _write_repeats(exporter)
    trail = exporter.write_trail()
    looks, unchecked = _write_access_history(exporter, trail.lines)
    exporter.write_consents(trail.lines)
    exporter.write_research()
    implants_failure = exporter.write_implants()
    receipts = exporter.write_receipts(trail.lines)
    _write_offline(session, did, folder)
    missing = [record for record in records if not record["file"]]
    is_later = any(record["try_again"] for record in missing) or has_transient_gap(gaps)
    is_later |= any(each.exit_code == Exit.UNREACHABLE for each in linked)
    proved = {each.fields["patient"] for each in linked if each.fields["trail_complete"]}
    exporter.unproved_charts = [each for each in exporter.unproved_charts if each not in proved]
    if out != folder and not is_later:
        _pack(folder, out)
    written = folder if is_later else out
    fields = {
        "patient": did,
        "out": str(written),
        "records": len(records) - len(missing),
        "missing": [{"record": record["record"], "why": record["why"]} for record in missing],
        "lines": len(trail.lines),
        "receipts": receipts,
        "trail_complete": trail.is_complete,
        "repeats": repeats,
        "looks": looks,
    }
    erased = sum(record["why"].startswith("record.erased:") for record in missing)
    notes = _notes_on_missing(len(missing), erased, is_later=is_later)
    failures = {"this hospital's repeated openings are missing": failure, "a hospital's log is not checked": unchecked}
    failures["implants may be missing"] = implants_failure
    notes += [f"{what}: {error}" for what, error in failures.items() if error and error.code != WITHHELD]
    notes += [*_notes_on_scope(exporter), *map(printable, format_gap_warnings(gaps))]
    notes += _notes_on_account(account, linked)
    code = _exit_code([failure, unchecked], linked, is_later=is_later)
    shown = fields | {"trail_complete": "proved" if trail.is_complete else "not proved; verify_export.py says why"}
    fields["unproved_charts"] = exporter.unproved_charts
    fields |= {"linked": [each.fields for each in linked]} if linked else {}
    fields |= gap_json_fields(gaps, [], is_withheld=exporter.is_withheld)
    return CommandResult(fields, format_fields(shown.items()), "\n".join(notes), exit_code=code).with_sentence(
        f"Wrote the patient's chart to {written}.",
        format_count(len(records) - len(missing), "record"),
        f"without {erased:,} that the patient asked to erase" if erased else "",
        f"{len(missing) - erased:,} could not be fetched" if len(missing) > erased else "",
        f"{format_count(len(linked), 'linked chart')} in other-charts" if linked else "",
        _format_trail_status(trail),
        mark=StatusMark.WARNING if notes else StatusMark.GOOD,
    )


def _exit_code(failures: list[CareTraceError | None], linked: list[CommandResult], *, is_later: bool) -> Exit:
    is_forged = any(error and error.code == LogMismatchError.code for error in failures)
    is_forged |= any(each.exit_code == Exit.UNVERIFIED for each in linked)
    if is_forged:
        return Exit.UNVERIFIED
    if is_later:
        return Exit.UNREACHABLE
    return Exit.OK


def _notes_on_account(account: PatientAccount, linked: list[CommandResult]) -> list[str]:
    left = (describe_uncovered(each) for each in account.uncovered if each.status != "emptied")
    # A linked chart's own proof does not cover the first chart, which has one too.
    lines = (line for each in linked for line in each.note.splitlines() if line != _UNPROVED_MESSAGE)
    return [*(f"not exported: {printable(each)}" for each in left), *(f"linked chart: {each}" for each in lines)]


def _notes_on_scope(exporter: ChartExporter) -> list[str]:
    return [_WITHHELD_MESSAGE] * exporter.is_withheld + [_UNPROVED_MESSAGE] * bool(exporter.unproved_charts)


def _notes_on_missing(missing: int, erased: int, *, is_later: bool) -> list[str]:
    """Say what to do about missing records. In a terminal, the summary explains the erased ones."""
    if missing == (erased if is_brief() else 0):
        return []
    if is_later:
        return ["the same command fetches what is missing"]
    return ["the missing records cannot be fetched; records.json says why"]


def _format_trail_status(trail: VerifiedTrail) -> str:
    proof = "is proved complete" if trail.is_complete else "is not proved complete; verify_export.py says why"
    return f"the trail ({format_count(len(trail.lines), 'line')}) {proof}"


def _write_repeats(exporter: ChartExporter) -> tuple[int | None, CareTraceError | None]:
    """Return the number of repeated reads, or why they are missing. The patient gets the rest in any case."""
    try:
        return exporter.write_repeats(), None
    except CareTraceError as error:
        return None, error


def _write_access_history(
    exporter: ChartExporter, trail_entries: list[Json]
) -> tuple[int | None, CareTraceError | None]:
    """Return the number of entries in the access history, and why it is missing or not checked."""
    try:
        return exporter.write_access_history(trail_entries)
    except CareTraceError as error:
        return None, error


def _write_offline(session: Session, patient: str, folder: Path) -> None:
    """Write what verifies the export without a node: genesis, the chain of epochs, the verifier; and the README."""
    write_verifier(session, folder)
    time = datetime.now(UTC).isoformat(timespec="seconds")
    trail_gaps = [period.describe() for period in lost_periods_within(session, {})]
    if moment := session.freshness.gap_from:
        trail_gaps.append(describe_old_state(session, moment, format_local_time))
    gaps = "".join(f"\nThis file may be incomplete.\n{each}\n" for each in trail_gaps)
    template = (OFFLINE / _README).read_text()
    words = template.format(patient=patient, time=time, network=session.genesis.body.name, gaps=gaps)
    write_private(folder / _README, words.encode(), replace=True)


def _pack(folder: Path, out: Path) -> None:
    """Make an archive of a folder, and remove the folder."""
    paths = sorted(path for path in rglob(folder, "*") if is_file(path))
    with (
        Progress("packed", "files") as progress,
        private_writer(out, replace=True) as file,
        ZipFile(file, "w", ZIP_DEFLATED) as archive,
    ):
        for count, path in enumerate(paths, 1):
            archive.write(path, Path(out.stem) / path.relative_to(folder))
            progress.tell(count, len(paths))
    shutil.rmtree(folder)


class ExportManifest:
    """What is known of each record, by its id; stored in ``records.json``.

    Rewriting that file for each record would take time that grows with the square of their number. So an interrupted
    export leaves a second file, with one new record a line, and the next export reads both.
    """

    def __init__(self, folder: Path) -> None:
        """Continue an earlier export in this folder, if there was one."""
        self._whole = folder / "records.json"
        self._appended = folder / ".records.jsonl"
        listed = json.loads(self._whole.read_text()) if exists(self._whole) else []
        lines = self._appended.read_text().splitlines(keepends=True) if exists(self._appended) else []
        # A crash may have cut off the last line.
        listed += [json.loads(line) for line in lines if line.endswith("\n")]
        self.known: dict[str, Json] = {record["record"]: record for record in listed}
        if lines:
            self.write()

    def add(self, record: Json) -> None:
        """Add or replace a record; it is safe on disk when the call returns."""
        self.known[record["record"]] = record
        flags = os.O_WRONLY | os.O_CREAT | os.O_APPEND | os.O_NOFOLLOW | os.O_CLOEXEC
        with open(os.open(self._appended, flags, 0o600), "ab") as file:
            file.write(json.dumps(record).encode() + b"\n")
            file.flush()
            os.fsync(file.fileno())

    def write(self) -> list[Json]:
        """Write the whole list, and return it."""
        records = list(self.known.values())
        write_private(self._whole, (json.dumps(records, indent=1) + "\n").encode(), replace=True)
        self._appended.unlink(missing_ok=True)
        return records
