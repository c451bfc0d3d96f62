"""Made ``version_7/stored.tar.xz`` with release 0.12.0. For a later release, store new homes beside these.

    .venv/bin/python -m tests.compatibility.make_homes_of_version_7

One hospital has voted for version 7. Pia has joined a study again after an amendment, and another one is pending.
"""

import json
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.compatibility.make_fixtures import pack
from tests.support.fixtures.move_to_version_6_fixtures import ask
from tests.support.founding import cold_key
from tests.support.running_network import RunningNetwork, installed_program, running_network
from tests.support.studies import NAMED_RECORD


def fill_homes(network: RunningNetwork) -> dict[str, object]:
    """Return the study, and the answers that later releases must still give."""
    # The nodes run with the real clock, so nothing may end while these homes are tested.
    until = "--until 2090-01-01"
    ask(network, "key new pia --no-passphrase")
    ask(network, "patient register --as pia")
    for name, role in (("ren", "researcher"), ("board", "ethics-board")):
        ask(network, f"practitioner enrol {name} --role {role} {until}")
    ask(network, f"members propose appoint north board --office ethics --key {cold_key(network, 'north')}")
    terms = f"--permission HMB --category laboratory {until} --protocol {NAMED_RECORD}"
    study = ask(network, f"study register {terms} --as ren")["study"]
    approve = f"study approve {study} --protocol {NAMED_RECORD} --as board"
    take_part = f"consent grant --to {study} --purpose HRESCH --take-part {until} --as pia"
    for command in (
        approve,
        take_part,
        f"study amend {study} --ask-again --as ren",
        approve,
        "practitioner revoke ren",
        "practitioner reinstate ren --yes",
        take_part,
        f"study amend {study} --modifier NPUNCU --as ren",
    ):
        ask(network, command)
    commands = (f"study show {study}", "consent list --patient pia", "practitioner list")
    return {"study": study, "answers": {each: ask(network, each) for each in commands}}


def main() -> None:
    options = ("--nodes", "1", "--allow-fewer-than-four", "--no-people")
    with (
        TemporaryDirectory(prefix="ct") as folder,
        running_network(Path(folder) / "network", *options, program=installed_program()) as network,
    ):
        (Path(folder) / "expected.json").write_text(json.dumps(fill_homes(network), indent=1))
        ask(network, "testnet down")
        pack(Path(folder), Path(__file__).with_name("version_7") / "stored.tar.xz")


if __name__ == "__main__":
    main()
