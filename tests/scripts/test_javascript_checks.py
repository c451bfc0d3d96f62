"""ESLint and TypeScript check every JavaScript file that is not listed as exempt."""

import subprocess
from pathlib import Path

import pytest

from tests.support.required_programs import require_nodejs
from tests.support.source_tree import ROOT

FAULTY = "export const twice = (value) => value * missing;\n"


@pytest.mark.slow
def test_a_new_file_is_checked_without_being_listed_and_an_exempt_one_is_not(tmp_path: Path) -> None:
    contents = {
        "node/web/js/bytes.js": FAULTY,
        "node/web/js/fresh.js": f"export * from './bytes.js';\n{FAULTY}",
        "tests/fresh.test.mjs": FAULTY,
    }
    for name, content in contents.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(content)

    done = subprocess.run(
        [require_nodejs(), ROOT / "scripts/javascript/check.js"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )

    assert (done.returncode, done.stderr) == (1, ""), "scripts/setup --tests installs ESLint and TypeScript"
    assert done.stdout.count("no-undef") == 2
    assert "fresh.js(2,23): error TS7006" in done.stdout
    assert "fresh.test.mjs(" not in done.stdout
    assert "bytes.js" not in done.stdout
