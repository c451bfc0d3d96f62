import subprocess
from pathlib import Path

import pytest

from tests.support.past_release import COMMITS, VERSION_0, export, past_release
from tests.support.program import environment
from tests.support.source_tree import ROOT

pytestmark = pytest.mark.slow


def test_the_past_program_runs_its_own_source_and_libraries(tmp_path: Path) -> None:
    release = past_release()

    script = "import cli.main, libp2p, sys; print(cli.main.__file__, libp2p.__file__, sys.prefix, sep='\\n')"
    shown = subprocess.check_output([release.python, "-P", "-c", script], cwd=tmp_path, text=True)
    helped = subprocess.check_output([release.program, "--help"], cwd=tmp_path, text=True)

    assert all(path.startswith(str(release.folder)) for path in shown.splitlines())
    assert "No record is read without a trace" in helped


def test_a_shallow_clone_fails_in_ci_and_the_command_in_the_error_mends_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    past_release()
    monkeypatch.setenv("CI", "true")
    clone = tmp_path / "clone"
    more = environment(tmp_path, {"GIT_CONFIG_NOSYSTEM": "1"})
    subprocess.run(["git", "clone", "-q", "--depth", "1", ROOT.as_uri(), clone], env=more, check=True)

    with pytest.raises(pytest.fail.Exception) as failure:
        export(clone, COMMITS[VERSION_0], tmp_path / "source")

    command = str(failure.value).partition("Fetch it with: ")[2].split()
    subprocess.run(command, cwd=clone, env=more, check=True)
    export(clone, COMMITS[VERSION_0], tmp_path / "source")
    assert (tmp_path / "source" / "scripts" / "setup").exists()
