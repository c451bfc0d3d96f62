import ast
import json
import subprocess
import sys

from tests.support.source_tree import ROOT, python_files, shown, syntax_of

HEAVY = {"fastapi", "hypercorn", "libp2p", "plyvel", "prometheus_client", "starlette", "trio"}
BY_NAME = {"import_module", "__import__"}  # The import contracts cannot see what these load.


def test_every_command_together_loads_nothing_heavy_and_no_test_network() -> None:
    modules = [".".join(path.relative_to(ROOT).with_suffix("").parts) for path in python_files("cli")]
    program = f"import importlib, json, sys\nfor name in {modules}: importlib.import_module(name)\n"

    done = subprocess.run(
        [sys.executable, "-c", program + "print(json.dumps(sorted(sys.modules)))"],
        cwd=ROOT,
        check=True,
        capture_output=True,
        text=True,
    )

    loaded = {name.partition(".")[0] for name in json.loads(done.stdout)}
    assert {"cli", "click"} <= loaded
    assert loaded & HEAVY == set()
    assert "testnet" not in loaded


def test_only_commands_and_the_runtime_are_imported_by_name() -> None:
    others = []
    for path in python_files("cli"):
        for node in ast.walk(syntax_of(path)):
            if isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in BY_NAME:
                name = ast.unparse(node.args[0])
                if shown(path) != "cli/command.py" and not name.startswith("'node.runtime."):
                    others.append(f"{shown(path, node.lineno)} {name}")

    assert others == []


def test_a_command_does_not_load_the_other_commands_of_its_group() -> None:
    program = (
        "import json, sys\nfrom cli.commands.patient.patient import patient\nprint(json.dumps(sorted(sys.modules)))"
    )

    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, capture_output=True, text=True)

    assert "cli.commands.patient.patient" in json.loads(done.stdout)
    assert "cli.commands.patient.export" not in json.loads(done.stdout)
