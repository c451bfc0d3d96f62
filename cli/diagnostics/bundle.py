"""The support bundle: versions, settings, status, findings and logs, without secrets and patient data.

It takes only what is listed here. So a new setting, field or message stays out until somebody has considered it.
"""

import builtins
import os
import platform
import re
import subprocess
import time
from collections.abc import Collection, Sequence
from importlib.metadata import distributions
from pathlib import Path

import msgspec

from caretrace.answers.checks import DiagnosticFinding
from caretrace.client.errors import CareTraceError
from caretrace.client.times import rfc3339_from_ms
from caretrace.keys.private_file import write_private
from cli.diagnostics.redaction import HIDDEN, list_source_files, redact, redact_network_message
from cli.preflight import fetch_local_status
from cli.service import BackgroundProcess, home_and_service
from cli.session import load_config_in_force
from cli.systemd import GATEWAY, NODE
from node.settings.addresses import load_peer_addresses
from node.settings.config import ConfigError
from node.settings.home import Home
from node.settings.variables import list_settings

LOG_LINES = 1000
_LOG_BYTES_MAX = 1 << 20
_JOURNAL_S = 30
_PUBLIC_SETTINGS = frozenset(
    [
        "name",
        "listen",
        "advertise",
        "http_tcp",
        "metrics_tcp",
        "patient_number_system",
        "national_identifier_system",
        "discovery_partners",
        "log_level",
        "log_format",
        "source.preset",
        "source.mllp",
        "source.mllp_ack",
        "source.mllp_store",
        "source.mllp_authority",
        "source.mllp_national_authority",
        "source.time_zone",
        "source.protected_patients",
    ]
)
_PUBLIC_STATUS = frozenset(
    [
        "name",
        "chain_id",
        "engine",
        "epoch",
        "membership",
        "height",
        "time_ms",
        "view",
        "primary",
        "validators",
        "voters",
        "quorum",
        "mempool",
        "ready",
        "release",
        "protocol",
    ]
)
_PUBLIC_PEER = ("name", "connected", "height", "latency_ms", "via", "release")
_PUBLIC_FINDINGS = ("retention", "disk use", "port", "clock", "backup", "sharing", "feed", "ehr")
# The texts of these loggers and conditions keep their figures and members' names (``redaction``).
_NETWORK_LOGGERS = ("caretrace.network", "caretrace.replication", "caretrace.catch_up", "caretrace.snapshot")
_NETWORK_CONDITIONS = ("behind", "clock_wrong", "disk_full", "link_down", "no_quorum", "no_spare_validator", "stalled")
# These three read what others write: the node's log line about a condition, any line of its log, and a traceback.
_INCIDENT = re.compile(r"((?:fault|warning|ended) ([a-z_]+)(?: after \d+ s)?): (.*?)(?:; try: .*)?")
_TEXT_LINE = re.compile(r"(\d{4}-\d\d-\d\dT[\d:.]{8,12}Z) (DEBUG|INFO|WARNING|ERROR|CRITICAL) +([\w.]+): (.*)")
_FRAME = re.compile(r'[ |]*File "(.*)", line (\d{1,5}), in ')
# By the journal's priority.
_LEVELS = {"2": "CRITICAL", "3": "ERROR", "4": "WARNING", "7": "DEBUG"}


def write_support_bundle(file: Path, home: Home, findings: Sequence[DiagnosticFinding]) -> None:
    """Write a bundle as JSON, which the operator can read before sending it.

    Raises:
        CareTraceError: the file exists.
    """
    members = load_peer_addresses(home, own_name="").keys()
    if home_and_service(home.path)[1]:
        logs = {"node": _read_journal(NODE, members), "gateway": _read_journal(GATEWAY, members)}
    else:
        logs = {
            "node": _read_log_file(BackgroundProcess.of_node(home).log, members),
            "gateway": _read_log_file(BackgroundProcess.of_gateway(Home(home.path.absolute())).log, members),
        }
    content = {
        "schema": "caretrace.support-bundle/1",
        "made": rfc3339_from_ms(time.time_ns() // 1_000_000),
        "system": platform.platform(),
        "python": platform.python_version(),
        "packages": dict(sorted((str(each.name), each.version) for each in distributions())),
        "settings": _collect_settings(home),
        "status": _collect_status(home),
        "findings": [_redact_finding(each, members) for each in findings],
        "logs": logs,
    }
    try:
        write_private(file, msgspec.json.format(msgspec.json.encode(content)) + b"\n", replace=False)
    except FileExistsError:
        raise CareTraceError("file.exists", f"{file} exists", hint="choose another --bundle FILE") from None


def _redact_finding(finding: DiagnosticFinding, members: Collection[str]) -> DiagnosticFinding:
    # A condition may quote another system, such as the EHR.
    if finding.subject in _PUBLIC_FINDINGS and not finding.code:
        return finding
    detail = _redact_condition(finding.code, finding.detail, members)
    return msgspec.structs.replace(finding, detail=detail, try_this=redact(finding.try_this))


def _redact_condition(code: str, text: str, members: Collection[str]) -> str:
    return redact_network_message(text, members) if code in _NETWORK_CONDITIONS else redact(text)


def _collect_settings(home: Home) -> dict[str, object]:
    """Texts can hold passwords or the names of staff, so most only show that they are set."""
    try:
        config = load_config_in_force(home)
    except ConfigError as error:
        return {"unavailable": error.code}
    shown = {}
    for name, value, default in list_settings(config):
        is_public = name in _PUBLIC_SETTINGS or isinstance(value, int | float) or not value or value == default
        shown[name] = value if is_public else HIDDEN
    return shown


def _collect_status(home: Home) -> dict[str, object]:
    try:
        status = msgspec.to_builtins(fetch_local_status(home))
    except (CareTraceError, ConfigError) as error:
        return {"unavailable": error.code}
    peers = [{name: peer.get(name) for name in _PUBLIC_PEER} for peer in status["peers"]]
    return {name: value for name, value in status.items() if name in _PUBLIC_STATUS} | {"peers": peers}


# --- Logs -------------------------------------------------------------------------------------------------------------


def _read_log_file(file: Path, members: Collection[str]) -> list[str]:
    try:
        with file.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _LOG_BYTES_MAX))
            lines = log.read(_LOG_BYTES_MAX).decode(errors="replace").splitlines()
    except OSError as error:
        return [f"unavailable: {file.name}: {error.strerror}"]
    return redact_log(lines[-LOG_LINES:], members)


def _read_journal(unit: str, members: Collection[str]) -> list[str]:
    command = ["journalctl", "--unit", unit, "--lines", str(LOG_LINES), "--output", "json", "--all", "--no-pager"]
    try:
        output = subprocess.run(command, capture_output=True, check=True, timeout=_JOURNAL_S).stdout
    except (OSError, subprocess.SubprocessError) as error:
        return [f"unavailable: journalctl: {type(error).__name__}"]
    lines = output.decode(errors="replace").splitlines()
    return redact_log(lines, members) or ["unavailable: no entry that this user may read"]


def redact_log(lines: Sequence[str], members: Collection[str]) -> list[str]:
    """Redact a log in text or JSON, or the JSON of ``journalctl``. Security events are about people, and stay out."""
    redacted = []
    for line in (text for each in lines for text in _as_text(each)):
        if entry := _TEXT_LINE.match(line):
            moment, level, logger, message = entry.groups()
            if logger != "caretrace.security":
                redacted.append(f"{moment} {level} {_redact_message(logger, message, members)}")
        elif frame := _FRAME.match(line):
            own = (name for name in list_source_files() if frame[1].endswith(f"/{name}"))
            redacted += [f"  at {name}:{frame[2]}" for name in own]
        elif (kind := line.strip(" |").partition(":")[0]).endswith("Error") and hasattr(builtins, kind):
            redacted.append(f"  {kind}")
        elif not line.startswith(" "):
            redacted.append(redact(line))
    return redacted


def _redact_message(logger: str, message: str, members: Collection[str]) -> str:
    if logger == "caretrace.conditions" and (incident := _INCIDENT.fullmatch(message)):
        heading, code, text = incident.groups()
        return f"{heading}: {_redact_condition(code, text, members)}"
    return redact_network_message(message, members) if logger in _NETWORK_LOGGERS else redact(message)


def _as_text(line: str) -> list[str]:
    """Return an entry in the lines of the text format."""
    try:
        entry = msgspec.json.decode(line, type=dict[str, object])
    except msgspec.DecodeError, RecursionError:
        return [line]
    if "MESSAGE" not in entry:
        first = f"{entry.get('time')} {str(entry.get('level')).upper()} {entry.get('logger')}: {entry.get('message')}"
        return [first, *str(entry.get("exception", "")).splitlines()]
    if "CARETRACE_LOGGER" not in entry:
        return _as_text(str(entry["MESSAGE"]))  # The journal has read it from standard error.
    moment = rfc3339_from_ms(int(str(entry["__REALTIME_TIMESTAMP"])) // 1000)
    level = _LEVELS.get(str(entry.get("PRIORITY")), "INFO")
    first = f"{moment} {level} {entry['CARETRACE_LOGGER']}: {entry['MESSAGE']}"
    return [first, *str(entry.get("CARETRACE_EXCEPTION", "")).splitlines()]
