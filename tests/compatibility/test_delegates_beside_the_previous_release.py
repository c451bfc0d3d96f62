"""North runs today's program, and south and east the previous release. Each side asks the other what Eva hides."""

import json
import shlex
from dataclasses import replace

import pytest

from tests.support.past_release import PREVIOUS, past_release
from tests.support.running_network import installed_program, running_network

pytestmark = [pytest.mark.cluster, pytest.mark.long]

HOMES = {"dora": "north", "otto": "south", "nora": "north", "sven": "south"}
"""Dora and Otto are her delegates, and Nora and Sven physicians with her consent."""


def test_nobody_lists_more_or_less_than_before_one_node_has_upgraded(tmp_path_factory):
    folder = tmp_path_factory.mktemp("d") / "net"
    with running_network(folder, "--no-people", program=past_release(PREVIOUS).program) as old:

        def ask(line):
            return old.ask(*shlex.split(line))

        ask("key new eva --no-passphrase")
        ask("patient register --as eva --node north")
        ask("consent grant --patient eva --to south --action correct --purpose TREAT --node north")
        records = {}
        for custodian in ("north", "south"):
            for month, day in (("March", "2026-03-05"), ("May", "2026-05-04")):
                (file := folder / "note.txt").write_text(f"A note of {month} at {custodian}.")
                added = ask(f"record add {file} --patient eva --category procedure --date {day} --node {custodian}")
                records[month, custodian] = added["record"]
        for name in ("dora", "otto"):
            ask(f"key new {name} --no-passphrase")
            ask(f"patient register --as {name} --node {HOMES[name]}")
            ask(f"patient delegate --to {name} --scope read --until 30d --as eva --node north")
        for name in ("nora", "sven"):
            ask(f"key new {name} --kind practitioner --no-passphrase")
            ask(f"practitioner enrol {name} --role physician --node {HOMES[name]}")
            ask(f"consent grant --patient eva --to {name} --purpose TREAT --node north")
        ask("consent exclude --patient eva --as eva --records-from 2026-03-01 --records-until 2026-03-31 --node north")
        old.settle()

        def seen(network, name, command):
            at = ("--node", f"http://{name}@{network.place(HOMES[name]).http}", "--wallet", str(folder / "wallet"))
            text = json.dumps(network.ask(*command.split(), *at))
            return {key for key, record in records.items() if record in text}

        of_may = {("May", "north"), ("May", "south")}
        assert {name: seen(old, name, "record list --patient eva") for name in HOMES} == dict.fromkeys(HOMES, of_may)

        new = replace(old, program=installed_program())
        new.restart("north")
        new.settle()

        assert {name: seen(new, name, "record list --patient eva") for name in HOMES} == dict.fromkeys(HOMES, of_may)
        assert seen(new, "dora", "audit patient eva") == of_may
        assert "Traceback" not in new.log("north")
