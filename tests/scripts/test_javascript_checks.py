"""ESLint and TypeScript check every JavaScript file that is not exempt. No file may be in an import circle."""

import subprocess
from pathlib import Path

import pytest

from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT

FAULTY = "export const twice = (value) => value * missing;\n"


def check(folder: Path, contents: dict[str, str]) -> subprocess.CompletedProcess[str]:
    for name, content in contents.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)

    return subprocess.run(
        [require_nodejs(), ROOT / "scripts/javascript/check.js"],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.slow
def test_a_new_file_is_checked_without_being_listed_and_an_exempt_one_is_not(tmp_path: Path) -> None:
    contents = {
        "node/web/js/bytes.js": FAULTY,
        "node/web/js/fresh.js": f"export * from './bytes.js';\n{FAULTY}",
        "tests/fresh.test.mjs": FAULTY,
    }

    done = check(tmp_path, contents)

    assert (done.returncode, done.stderr) == (1, ""), "scripts/setup --tests installs ESLint and TypeScript"
    assert done.stdout.count("no-undef") == 2
    assert "fresh.js(2,23): error TS7006" in done.stdout
    assert "fresh.test.mjs(" not in done.stdout
    assert "bytes.js" not in done.stdout


@pytest.mark.slow
def test_an_import_circle_is_named_also_through_a_late_import_and_an_exempt_file(tmp_path: Path) -> None:
    contents = {
        "node/web/js/bytes.js": "export const late = () => import('./fresh.js');\n",
        "node/web/js/fresh.js": "export * from './bytes.js';\n/** @typedef {import('./typed.js').Name} Name */\n",
        "node/web/js/typed.js": "export * from './fresh.js';\n/** @typedef {string} Name */\n",
        "node/web/js/named.js": "/** @import { Name } from './user.js' */\n/** @type {Name} */\nexport const a = '';\n",
        "node/web/js/user.js": "export * from './named.js';\n/** @typedef {string} Name */\n",
    }

    done = check(tmp_path, contents)

    circle = "node/web/js/bytes.js -> node/web/js/fresh.js -> node/web/js/bytes.js"
    assert (done.returncode, done.stdout) == (1, f"import circle: {circle}\n")
