"""Compares the recorded interface of the previous release with that of today's program.

A record is a tree of names. What a user gives, such as an option, is a leaf with the key ``takes``; it may accept more
than before, never less. Everything else that is recorded must still be there as it was, unless it has an upgrade step.
Additions need no change of a record.

A *place* is a path in that tree, such as ``commands > caretrace status > options > --node``.
"""

import json
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

FOLDER = Path(__file__).parent
DECLARED = FOLDER / "interface.json"
EVERY_COMMAND = FOLDER / "every_command.txt"
SLOW_COMMANDS = FOLDER / "slow_commands.txt"
"""Lines for ``typed_session``; the fields of their answers are recorded in the JSON file of the same name."""
UPGRADE_STEPS = FOLDER / "upgrade_steps.json"
"""For each place that was changed on purpose, some words of the step that CHANGELOG.md or docs/upgrading.md gives."""
HOW_TO_GO_ON = "Restore it, or write an upgrade step and quote it in tests/compatibility/upgrade_steps.json."


def load(path: Path) -> Json:
    content: Json = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {}
    return content


def not_run() -> set[str]:
    """Return the commands and routes that no line is meant to cover."""
    return set(re.findall(r"^not run: (.+?): .+$", EVERY_COMMAND.read_text(encoding="utf-8"), re.MULTILINE))


def save(path: Path, record: Json) -> None:
    """Write a record with one line for each option, field and so on, so that a diff names it."""
    path.write_text(written(record) + "\n", encoding="utf-8")


def written(value: Any, indent: str = "") -> str:
    if not isinstance(value, dict) or not value or "takes" in value:
        return json.dumps(value, ensure_ascii=False)
    inner = indent + " "
    lines = [f"{inner}{json.dumps(name, ensure_ascii=False)}: {written(each, inner)}" for name, each in value.items()]
    return "{\n" + ",\n".join(lines) + f"\n{indent}}}"


def is_within(place: str, changed: Iterable[str]) -> bool:
    """Tell whether a place is one of the changed ones, or a part of one, such as an option or a field's field."""
    return any(place == each or place.startswith((f"{each} > ", f"{each}.", f"{each}[]")) for each in changed)


def unexplained(lost: Iterable[tuple[str, str]]) -> str:
    """Return what no longer works as recorded and has no upgrade step, a line for each place."""
    changed = load(UPGRADE_STEPS)
    lines = [f"{place}: {what}" for place, what in lost if not is_within(place, changed)]
    return "\n".join([*lines, HOW_TO_GO_ON]) if lines else ""


def losses(recorded: Any, current: Any, place: str = "") -> Iterator[tuple[str, str]]:
    """Yield each place in the record that the current interface does not keep, and how."""
    if isinstance(recorded, dict) and isinstance(current, dict):
        if "takes" in recorded:
            yield from ((place, what) for what in narrowed(recorded, current))
            return
        for name, each in recorded.items():
            below = f"{place} > {name}" if place else name
            if name in current:
                yield from losses(each, current[name], below)
            else:
                yield below, "is gone"
        for name in current.keys() - recorded.keys():
            if isinstance(current[name], dict) and current[name].get("required"):
                yield f"{place} > {name}", "is new and required"
    elif isinstance(recorded, list) and isinstance(current, list):
        yield from ((place, f"{each} is gone") for each in recorded if each not in current)
    elif recorded != current:
        yield place, f"is {json.dumps(current)} instead of {json.dumps(recorded)}"


def narrowed(recorded: Json, current: Json) -> Iterator[str]:
    """Yield in which ways something accepts less than it did."""
    for name in ("takes", "default", "variable"):
        was = recorded.get(name)
        now = current.get(name)
        if isinstance(was, dict) and isinstance(now, dict):
            # A table of settings may get further ones.
            now = {each: value for each, value in now.items() if each in was}
        if name in recorded and now != was:
            yield f"{name} is {json.dumps(current.get(name))} instead of {json.dumps(recorded[name])}"
    if current.get("required") and not recorded.get("required"):
        yield "is now required"
    if recorded.get("repeatable") and not current.get("repeatable"):
        yield "can no longer be repeated"
    if "choices" in current:
        for choice in recorded.get("choices", ["any text"]):
            if choice not in current["choices"]:
                yield f"no longer accepts {choice}"
    if "min" in current and current["min"] > recorded.get("min", float("-inf")):
        yield f"accepts no less than {current['min']} now"
    if "max" in current and current["max"] < recorded.get("max", float("inf")):
        yield f"accepts no more than {current['max']} now"
