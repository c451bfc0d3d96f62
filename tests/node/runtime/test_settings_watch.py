"""A node and its commands tell the settings in force from those in the file."""

from collections.abc import Iterator

import pytest

from cli.commands.doctor import diagnose_node
from cli.preflight import find_environment_risks
from cli.session import CliNodeLocator
from node.runtime.settings_watch import ActiveSettings
from node.runtime.supervision import lock_home
from node.settings.home import Home

SETTINGS = 'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/1"]\nsocket = "run/own.sock"\n'


@pytest.fixture
def home(tmp_path_factory: pytest.TempPathFactory) -> Home:
    made = Home(tmp_path_factory.mktemp("s"))
    made.config_file.write_text(f"{SETTINGS}retain_years = 0\n")
    return made


@pytest.fixture
def watch(home: Home) -> Iterator[ActiveSettings]:
    running = ActiveSettings(home, {"CARETRACE_LOG_YEARS": "9"})
    with lock_home(home), running.published():
        yield running


def test_a_reload_names_each_setting_that_it_cannot_apply(
    home: Home, watch: ActiveSettings, caplog: pytest.LogCaptureFixture
) -> None:
    assert watch.alerts() == []
    home.config_file.write_text(f'{SETTINGS}retain_years = 30\nlog_level = "debug"\n[gateway]\nidle_minutes = 5\n')

    watch.reload()

    (alert,) = watch.alerts()
    assert alert.what.endswith("not in force: retain_years, gateway.idle_minutes")
    assert f"{alert.what}; restart" in caplog.text
    assert (watch.running.log_level, watch.running.retain_years) == ("debug", 0)


@pytest.mark.usefixtures("watch")
def test_doctor_reports_the_retention_in_force(home: Home) -> None:
    home.config_file.write_text(f"{SETTINGS}retain_years = 30\n")

    retention = next(each for each in diagnose_node(home, dict) if each.subject == "retention")

    assert retention.detail == "records are erased as soon as their patient asks"


@pytest.mark.parametrize("text", ["name = ", f'{SETTINGS}[mail]\nmetrics_tcp = "127.0.0.1:9"\n'])
def test_commands_reach_a_running_node_despite_a_mistake_in_the_file(
    home: Home, watch: ActiveSettings, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    home.config_file.write_text(text)

    assert CliNodeLocator().socket_of(home.path) == home.run_folder / "own.sock"
    assert "config.toml" in capsys.readouterr().err
    assert [each.kind for each in watch.alerts()] == ["settings_invalid"]


def test_commands_find_the_socket_of_a_home_with_newer_settings(home: Home) -> None:
    home.config_file.write_text(f"{SETTINGS}of_next_year = true\n")

    assert CliNodeLocator().socket_of(home.path) == home.run_folder / "own.sock"


@pytest.mark.usefixtures("watch")
def test_a_restart_does_not_drop_the_nodes_environment_variables(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    (risk,) = find_environment_risks(home)
    monkeypatch.setenv("CARETRACE_LOG_YEARS", "9")

    assert risk.what.endswith("would change: log_years")
    assert list(find_environment_risks(home)) == []


@pytest.mark.usefixtures("watch")
def test_the_callers_socket_variable_wins_over_the_running_nodes(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CARETRACE_SOCKET", "run/proxy.sock")

    assert CliNodeLocator().socket_of(home.path) == home.run_folder / "proxy.sock"
