import ast
import json
import re
import subprocess
import sys
from pathlib import Path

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


def test_no_client_writes_a_path_instead_of_using_its_declaration() -> None:
    clients = python_files("cli", "caretrace/client")

    assert [shown(path) for path in clients if '"/v1/' in path.read_text("utf-8")] == []


def test_no_client_reads_an_answer_with_a_struct_of_its_own() -> None:
    """A private copy of an answer would hide a renamed field from mypy."""
    copies = []
    for path in python_files("cli", "caretrace/client"):
        nodes = list(ast.walk(syntax_of(path)))
        own = {each.name for each in nodes if isinstance(each, ast.ClassDef)}
        for call in nodes:
            if isinstance(call, ast.Call) and re.search(r"\bnode\.\w+$", ast.unparse(call.func)):
                copies += [shown(path, call.lineno) for each in call.args if ast.unparse(each) in own]

    assert copies == []


def test_a_renamed_field_fails_mypy_in_the_command_that_shows_it(tmp_path: Path) -> None:
    answers = "caretrace/answers/members.py"
    command = "cli/commands/evidence.py"
    between = ["caretrace/operations/operation.py", "caretrace/operations/members.py", "caretrace/client/lookup.py"]
    renamed = tmp_path / "members.py"
    renamed.write_text((ROOT / answers).read_text("utf-8").replace("    reporter:", "    witness:"), "utf-8")
    # Only these files are read, so it takes seconds.
    settings = tmp_path / "mypy.ini"
    settings.write_text("[mypy]\nfollow_imports = skip\ncache_dir = /dev/null\n")
    mypy = [sys.executable, "-m", "mypy", "--config-file", settings, "--shadow-file", answers, renamed]

    done = subprocess.run([*mypy, answers, *between, command], cwd=ROOT, check=False, capture_output=True, text=True)

    assert re.search(rf'{command}:\d+: error: "Evidence" has no attribute "reporter"', done.stdout), done.stdout
