"""Gives a test network the pilot's settings, its first vote, and its patients."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import date, datetime
from functools import partial
from pathlib import Path
from zoneinfo import ZoneInfo

import msgspec

from cli.settings_file import SettingPath, with_settings
from cli.sharing import save_sharing_settings
from node.hospital.backup.encryption import create_backup_key
from node.settings.config import CONVERTED_MESSAGES
from node.settings.home import Home
from testnet.cluster import READY_TIMEOUT_S, Cluster, ClusterError, ClusterNode, catch_up, read_metrics
from testnet.histories.generator import generate_history
from testnet.histories.model import NATIONAL_AUTHORITY, NATIONAL_SYSTEM, NORTH, SOUTH, ZONE, History, Hospital
from testnet.histories.rosa import rosa_history
from testnet.pilot.feeds import send_history
from testnet.studies import UNIVERSITY_STUDY, SampleStudies
from testnet.votes import vote_for

GENERATED_PATIENTS = 3
_POLL_S = 0.2
# Names of a node's metrics. One that the node does not report counts as zero, so a renamed one is not awaited.
BACKLOGS = (
    "inbox_waiting",
    "mempool_transactions",
    'work_pending{follower="conversions"}',
    'work_pending{follower="registrations"}',
)


class _PendingSetup(msgspec.Struct):
    """It stays on disk until the setup is complete, so that an interrupted one continues with the same histories."""

    today: date
    has_patients: bool


def pilot_settings(cluster: Cluster, hospital: Hospital) -> dict[SettingPath, object]:
    """Return what ``caretrace setup`` writes for North or South. South also posts activation letters."""
    settings: dict[SettingPath, object] = {
        ("patient_number_system",): hospital.mrn_system,
        ("national_identifier_system",): NATIONAL_SYSTEM,
        ("source", "mllp"): cluster.place(hospital.name).mllp,
        ("source", "mllp_authority"): hospital.authority,
        ("source", "mllp_ack"): "received",
        ("source", "mllp_national_authority"): NATIONAL_AUTHORITY,
    }
    if isinstance(ZONE, ZoneInfo):
        settings["source", "time_zone"] = ZONE.key
    if hospital == NORTH:
        settings["source", "mllp_store"] = list(CONVERTED_MESSAGES)
        settings["source", "sender_categories"] = {"LAB": "laboratory", "RIS": "imaging"}
    else:
        settings["source", "fhir"] = cluster.ehr_url
        settings["activation_by_letter",] = True
    return settings


def _journal_settings(cluster: Cluster, hospital: Hospital) -> dict[SettingPath, object]:
    """Create a backup key. Only the backup at the start is made, so that no later one falls into a measurement."""
    folder = cluster.folder / f"{hospital.name}.backups"
    folder.mkdir()
    recipient = create_backup_key(folder.with_suffix(".backup-key"), None)
    return {("backup_folder",): str(folder), ("backup_to",): [recipient], ("backup_minutes",): 1440}


def configure_pilot(cluster: Cluster, *, has_patients: bool, has_journals: bool = False) -> None:
    """Write the settings of a new network, before its nodes start."""
    for hospital in (NORTH, SOUTH):
        home = Home(cluster.place(hospital.name).home)
        save_sharing_settings(home, (each.name for each in cluster.places))
        settings = pilot_settings(cluster, hospital) | (_journal_settings(cluster, hospital) if has_journals else {})
        file = home.config_file
        file.write_text(with_settings(file.read_text("utf-8"), settings), encoding="utf-8")
    _pending_file(cluster).write_bytes(msgspec.json.encode(_PendingSetup(datetime.now(ZONE).date(), has_patients)))


def complete_pilot(cluster: Cluster, report_progress: Callable[[str], None]) -> None:
    """Let the members vote that a treatment permits reads, send the histories, and open a study, unless that is done.

    Raises:
        CareTraceError: a node has refused something. The next call tries again.
    """
    if not _pending_file(cluster).exists():
        return
    pending = msgspec.json.decode(_pending_file(cluster).read_bytes(), type=_PendingSetup)
    report_progress("voting that hospitals share records for treatment")
    vote_for(cluster, ("treatment-ground",), lambda proposal: proposal.change.kind == "treatment_ground")
    if pending.has_patients:
        histories = pilot_histories(pending.today)
        report_progress(f"sending the histories of {len(histories)} patients")
        with ThreadPoolExecutor() as pool:
            list(pool.map(partial(send_history, cluster), histories))
        report_progress("opening a study")
        studies = SampleStudies(cluster)
        studies.open(UNIVERSITY_STUDY)
        studies.recruit_volunteers()
    await_backlogs(cluster, (*BACKLOGS, "journal_lag_seconds"))  # Writers wait for a journal from its first backup on.
    _pending_file(cluster).unlink()


def pilot_histories(today: date) -> list[History]:
    """Return the histories of the pilot's patients. All of them are admitted at South today."""
    return [rosa_history(today), *(generate_history(seed, today) for seed in range(1, GENERATED_PATIENTS + 1))]


def await_backlogs(cluster: Cluster, names: Sequence[str] = BACKLOGS) -> bool:
    """Wait until North and South have stored and converted all that they have acknowledged. Tell if any was left.

    Raises:
        ClusterError: that takes too long.
    """
    deadline = time.monotonic() + READY_TIMEOUT_S
    has_waited = False
    for node in (cluster.place(NORTH.name), cluster.place(SOUTH.name)):
        catch_up(cluster, node)
        while backlogs := _backlogs_of(node, names):
            if time.monotonic() > deadline:
                raise ClusterError(f"{node.name} does not finish its work: {', '.join(backlogs)}")
            time.sleep(_POLL_S)
            has_waited = True
    return has_waited


def _backlogs_of(node: ClusterNode, names: Sequence[str]) -> list[str]:
    metrics = read_metrics(node)
    return [name for name in names if metrics.get(name)]


def _pending_file(cluster: Cluster) -> Path:
    return cluster.folder / "pending-pilot-setup.json"
