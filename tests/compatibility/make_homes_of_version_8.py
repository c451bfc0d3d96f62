"""Made ``version_8/stored.tar.xz`` with release 0.13.0. For a later release, store new homes beside these.

    .venv/bin/python -m tests.compatibility.make_homes_of_version_8

One hospital has voted for version 8. Pia has blocked Eric, whose second key is linked. A namesake is somebody else.
"""

import json
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.compatibility.make_fixtures import pack
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.running_network import RunningNetwork, installed_program, running_network


def fill_homes(network: RunningNetwork, note: Path) -> dict[str, object]:
    """Return Pia's record, and the answers that later releases must still give."""
    # The nodes run with the real clock, so nothing may end while these homes are tested.
    until = "--until 2090-01-01"
    enrol = f"practitioner enrol --role physician --name Eric {until}"
    note.write_text("well")
    ask(network, "patient register pia")
    record = ask(network, f"record add {note} --patient pia --category note")["record"]
    for command in (
        f"{enrol} eric",
        f"consent grant --to north --purpose TREAT {until} --as pia",
        "consent exclude --to eric --as pia",
        "practitioner revoke eric",
        f"{enrol} eric-2 --same-as eric",
        f"practitioner enrol --role physician {until} namesake",
        "staff name namesake Eric",
        "practitioner unlink namesake --from eric --from eric-2",
    ):
        ask(network, command)
    commands = ("officer duplicates", "practitioner show eric-2", "consent list --patient pia")
    return {"record": record, "answers": {each: ask(network, each) for each in commands}}


def main() -> None:
    options = ("--nodes", "1", "--allow-fewer-than-four", "--no-people")
    with (
        TemporaryDirectory(prefix="ct") as folder,
        running_network(Path(folder) / "network", *options, program=installed_program()) as network,
    ):
        expected = fill_homes(network, Path(folder) / "note.txt")
        (Path(folder) / "expected.json").write_text(json.dumps(expected, indent=1))
        ask(network, "testnet down")
        pack(Path(folder), Path(__file__).with_name("version_8") / "stored.tar.xz")


if __name__ == "__main__":
    main()
