"""Runs and shows the rehearsal of ``caretrace source test --files``."""

import json
from collections.abc import Iterator, Mapping, Sequence
from itertools import groupby
from pathlib import Path

import msgspec

from caretrace.client.errors import Exit, usage_error
from caretrace.text import printable
from cli.command import CommandResult
from cli.layout import format_table
from cli.progress import Progress
from cli.summary import StatusMark, Summary, format_count
from node.hospital.ehr.rehearsal.report import NOT_SHOWN, TO_COMPLETE, Finding, OpenSetting, RehearsalReport, Topic
from node.settings.config import Config, EhrSettings
lazy from node.runtime.rehearsal import rehearse_files

_COLUMNS: dict[Topic, tuple[str, str]] = {
    "sender": ("SENDER", "TYPE"),
    "encoding": ("SENDER", "ENCODING"),
    "form": ("FORM", "VALUE"),
    "flag": ("FLAG", "VALUE"),
    "code": ("CODE", "OF"),
    "gap": ("GAP IN", ""),
}
_STEPS = {
    "closed": "other hospitals get nothing, also in an emergency",
    "protected": "only an emergency or her consent reads",
    "paused": "other hospitals' treatments get nothing until somebody decides",
    "in doubt": "they get only her allergies until somebody decides",
    "nothing": "shared as usual",
}
_CHOICES = {
    "consent_forms": (
        'A form is "opt-out" if signing it refuses sharing, "opt-in" if that permits it, or "unrelated".\n'
        'A flag is "closed", "protected" or "unrelated".'
    ),
    "consent_values": 'Each value is "opt-out", "opt-in" or "ignored".',
    "confidentiality_codes": 'Each code is a label: "N" (normal), "R" (restricted), "V", or a topic such as "HIV".',
    "sensitive_tests": 'Each code has a topic such as "HIV", "PSY" or "genetics", or "N" for none.',
    "sender_encodings": 'Each sender has an encoding, such as "windows-1252".',
}


def rehearse(path: Path, config: Config) -> CommandResult:
    """Show what a node with some settings would do with a file or a folder."""
    with Progress("read", "KiB") as progress:
        try:
            report = rehearse_files(path, config, lambda done, total: progress.tell(done >> 10, total >> 10))
        except OSError as error:  # Its own text has the folder's name.
            raise usage_error(f"--files: a folder cannot be listed: {error.strerror}") from None
    settings = "\n".join(_format_settings(report.settings, config.source))
    body = "\n\n".join(filter(None, (*_format_tables(report), settings)))
    is_whole = bool(report.messages or report.resources) and not (report.unread or report.unusable)
    counts = ((report.messages, "message"), (report.resources, "resource"))
    read = " and ".join(format_count(*each) for each in counts if each[0]) or "no message and no resource"
    sentence = f"Read {read} in {format_count(report.files, 'file')}. Nothing is stored."
    result = CommandResult(
        msgspec.to_builtins(report),
        f"{sentence}\n\n{body}".strip(),
        "\n".join(_notes(report)),
        Exit.OK if is_whole else Exit.ERROR,
    )
    mark = StatusMark.WARNING if report.settings else StatusMark.GOOD
    return result.with_summary(lambda: Summary(sentence, body=body, mark=mark))


def _format_tables(report: RehearsalReport) -> Iterator[str]:
    for topic, findings in groupby(report.findings, key=lambda each: each.topic):
        yield _format_findings(*_COLUMNS[topic], [*findings])
    unread = [[each.why, each.count, each.first_file] for each in report.unread]
    yield format_table(["NOT READ", "SEEN", "FIRST IN FILE"], unread, "")
    if any(report.steps.values()):
        steps = [[step, count, _STEPS[step]] for step, count in report.steps.items()]
        tasks = (
            f"The privacy officer would have {format_count(report.questions, 'question')}, "
            f"and the desk {format_count(report.tasks, 'task')}."
        )
        yield f"{format_table(['AT THE END', 'PATIENTS', 'MEANS'], steps, '')}\n{tasks}"


def _format_findings(name: str, value: str, findings: Sequence[Finding]) -> str:
    rows = [[each.name, *[each.value] * bool(value), each.count, each.patients, each.effect] for each in findings]
    return format_table([*filter(None, (name, value)), "SEEN", "PATIENTS", "EFFECT"], rows, "")


def _notes(report: RehearsalReport) -> Iterator[str]:
    if report.unusable:
        yield f"the node would park or refuse {format_count(report.unusable, 'message')}"
    if report.unread:
        yield "files are counted in the order of their names, which are not shown"
    if any(NOT_SHOWN in (each.name, each.value) for each in report.findings):
        yield f"{NOT_SHOWN} is a rare text that may name a patient; more messages show the common ones"


def _format_settings(lacking: Sequence[OpenSetting], source: EhrSettings) -> Iterator[str]:
    """Yield whole tables of TOML, with the entries that the settings have already."""
    if lacking:
        yield f'# Replace each "{TO_COMPLETE}", paste this at the end of config.toml, and rehearse again.'
    for table, entries in groupby(lacking, key=lambda each: each.table):
        present = getattr(source, table)
        yield f"\n[source.{table}]"
        yield from _format_comment(_CHOICES[table])
        if present:
            yield f"# Remove the present {table} from config.toml: this has its entries too."
        open_entries = {each.keys: each.hint for each in entries}
        for keys, value in _flatten(present):
            if keys not in open_entries:
                yield _format_entry(keys, value)
        for keys, hint in open_entries.items():
            yield from _format_comment(hint)
            yield _format_entry(keys, TO_COMPLETE)


def _flatten(table: Mapping[str, str | Mapping[str, str]]) -> Iterator[tuple[tuple[str, ...], str]]:
    for name, value in table.items():
        if isinstance(value, str):
            yield (name,), value
        else:
            yield from (((name, inner), each) for inner, each in value.items())


def _format_entry(keys: Sequence[str], value: str) -> str:
    return f"{'.'.join(map(_format_string, keys))} = {_format_string(value)}"


def _format_string(text: str) -> str:
    """Return a string of TOML. Invisible characters are escaped, so that they survive a terminal and a paste."""
    escaped = json.dumps(text, ensure_ascii=False)
    return "".join(each if each.isprintable() else f"\\U{ord(each):08X}" for each in escaped)


def _format_comment(text: str) -> list[str]:
    return [f"# {line}" for line in printable(text).splitlines()]
