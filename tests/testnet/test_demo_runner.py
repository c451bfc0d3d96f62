"""The demo's runner: real commands in their own processes, and an end at the first surprise."""

import json
from pathlib import Path

import pytest

from caretrace.client.errors import CareTraceError, Exit
from testnet.demo_runner import DemoRunner, expect


@pytest.fixture
def runner(tmp_path: Path) -> DemoRunner:
    """A runner with the file of a network in it, none of whose nodes runs."""
    nodes = [{"name": "north", "home": "north", "http": "off", "p2p": "-"}]
    content = {"schema": "caretrace.testnet/1", "network": "testnet", "nodes": nodes}
    (tmp_path / "testnet.json").write_text(json.dumps(content))
    return DemoRunner(tmp_path, is_verbose=True)


def test_a_command_is_run_and_shown_and_its_answer_returned(
    runner: DemoRunner, capsys: pytest.CaptureFixture[str]
) -> None:
    answer = runner.run("key", "new", "pia", "--no-passphrase", "--wallet", "a wallet")

    assert answer["name"] == "pia"
    assert (runner.folder / "a wallet" / "pia.key").exists()
    assert capsys.readouterr().out == "    $ caretrace key new pia --no-passphrase --wallet 'a wallet'\n"


def test_what_the_story_does_not_expect_ends_it(runner: DemoRunner) -> None:
    with pytest.raises(CareTraceError, match="exit 1, not 0"):
        runner.run("testnet", "kill", "north")
    with pytest.raises(CareTraceError, match="exit 0, not 4"):
        runner.refused("version", exit_code=Exit.REFUSED, code="consent.denied")
    with pytest.raises(CareTraceError, match="testnet kill north"):
        runner.show("testnet", "kill", "north")
    with pytest.raises(CareTraceError, match="nothing came of it") as surprise:
        expect(False, "nothing came of it")

    assert surprise.value.code == "demo.surprise"


def test_a_refusal_counts_only_for_its_own_reason(runner: DemoRunner, capsys: pytest.CaptureFixture[str]) -> None:
    runner.refused("testnet", "kill", "north", exit_code=Exit.ERROR, code="testnet.failed")
    with pytest.raises(CareTraceError, match=r"refused with testnet\.failed, not consent\.denied"):
        runner.refused("testnet", "kill", "north", exit_code=Exit.ERROR, code="consent.denied")

    assert "refused: testnet.failed: north is not running (exit 1)" in capsys.readouterr().out


def test_nothing_of_the_users_own_reaches_the_story(runner: DemoRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CARETRACE_WALLET", str(runner.folder / "mine"))
    monkeypatch.setenv("CARETRACE_PASSPHRASE", "mine")

    runner.run("key", "new", "pia", "--no-passphrase")

    assert not (runner.folder / "mine").exists()


def test_without_verbose_only_titles_and_ticked_steps_are_printed(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    runner = DemoRunner(tmp_path)

    runner.chapter("Keys")
    runner.run("version")
    runner.detail("a detail")
    runner.tick("It works.")

    assert capsys.readouterr().out == "\nKeys\n✓ It works.\n"
