"""A support bundle tells what has happened, but not to whom, and has no secret."""

import json

import pytest

from caretrace.protocol.codes import SENSITIVITIES
from cli.commands import doctor
from cli.diagnostics.bundle import redact_log
from cli.diagnostics.redaction import redact
from node.runtime.alerts import overbroad_exclusion_alerts
from tests.support.fixtures.homes_and_founding_fixtures import init
from tests.support.program import caretrace

pytestmark = pytest.mark.slow

PERSON = "Una Quillfeather, MRN N4711, has a major depression"
MESSAGE = "a treatment cannot be declared or ended now; the node retries: "
TIME = "2025-06-15T15:07:00.000Z"
TRACEBACK = f'  File "/opt/node/settings/config.py", line 7, in f\n    raise ValueError(name)\nValueError: {PERSON}'
ENTRY = {"time": TIME, "level": "warning", "logger": "caretrace.source", "message": MESSAGE + PERSON}
LOGS = {
    "text": f"{TIME} WARNING caretrace.source: {MESSAGE}{PERSON}\n{TRACEBACK}",
    "json": json.dumps(ENTRY | {"exception": TRACEBACK}),
    "journal": json.dumps(
        {
            "__REALTIME_TIMESTAMP": "1750000020000000",
            "PRIORITY": "4",
            "MESSAGE": MESSAGE + PERSON,
            "CARETRACE_LOGGER": "caretrace.source",
            "CARETRACE_EXCEPTION": TRACEBACK,
        }
    ),
}
LOGS["json in the journal"] = json.dumps({"MESSAGE": LOGS["json"]})
REDACTED = [f"{TIME} WARNING {MESSAGE}…", "  at node/settings/config.py:7", "  ValueError"]


@pytest.mark.parametrize("form", LOGS)
def test_a_log_keeps_its_times_texts_and_code_lines_and_loses_all_values(form):
    assert redact_log(LOGS[form].splitlines(), ["south"]) == REDACTED


@pytest.mark.parametrize(
    ("logger", "message", "hidden"),
    [
        ("network", "lost south: no answer to ping for 3 s", None),
        ("network", "cannot connect to south: no DNS server answers for ct.south.example", "ct.south.example"),
        ("conditions", "fault no_quorum: a quorum is 3 validators, and 2 are reachable; not reached: south", None),
        ("conditions", "ended link_down after 160 s: south is not connected: no answer", None),
        ("conditions", "fault ehr_down: the EHR cannot be read: 4711", "4711"),
        ("source", f"{MESSAGE}south", "south"),
    ],
)
def test_only_messages_about_the_network_keep_members_and_figures(logger, message, hidden):
    expected = message.replace(hidden, "…") if hidden else message

    assert redact_log([f"{TIME} INFO    caretrace.{logger}: {message}"], ["south"]) == [f"{TIME} INFO {expected}"]


def test_a_message_inside_a_message_is_kept_without_its_values():
    assert redact(f"{MESSAGE}the EHR cannot be read: {PERSON}") == f"{MESSAGE}the EHR cannot be read: …"


def test_a_sensitive_topic_is_hidden_although_it_is_one_of_the_programs_texts():
    topics = [name for _, name in SENSITIVITIES.values()]

    assert [each for each in topics if each in redact(MESSAGE + each)] == []


def test_the_bundle_of_a_stopped_node_has_no_person_and_no_secret_and_replaces_no_file(tmp_path, monkeypatch):
    init(tmp_path, "north", "--retain-years", "10")
    with (tmp_path / "north/config.toml").open("a") as settings:
        settings.write('patient_notice = "https://localhost/?token=hunter2"\n')
    (tmp_path / "north/node.log").write_text(f"{LOGS['text']}\n{PERSON}\n{TIME} INFO    caretrace.security: {PERSON}")
    (alert,) = overbroad_exclusion_alerts([bytes(32)], [])
    monkeypatch.setattr(
        doctor, "diagnose_node", lambda *_: [doctor.DiagnosticFinding("ehr", "doubtful", alert.what, code="ehr_down")]
    )
    command = ("doctor", "--home", "north", "--bundle", "support.json")

    assert [caretrace(*command, folder=tmp_path, more={"PATH": ""}).returncode for _ in range(2)] == [0, 1]

    text = (tmp_path / "support.json").read_text()
    bundle = json.loads(text)
    assert [each for each in ("Quillfeather", "N4711", "depression", "hunter2", "did:") if each in text] == []
    assert (bundle["settings"]["retain_years"], bundle["settings"]["patient_notice"]) == (10, "…")
    assert bundle["logs"]["node"] == [*REDACTED, "…"]
    assert "caretrace" in bundle["packages"]
