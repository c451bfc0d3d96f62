import json
import tomllib
from pathlib import Path

import pytest

from cli.home import save_settings
from cli.settings_file import with_settings
from node.settings.home import Home, load_config
from tests.support.program import answer_of, caretrace


def moved(folder: Path, *to: str) -> dict[str, object]:
    return answer_of(caretrace("members", "move", *to, "--home", "north", "--json", folder=folder))


def test_a_public_address_behind_a_gateway_is_announced_and_the_node_listens_everywhere(tmp_path: Path) -> None:
    for host, kind in (("198.51.100.7", "ip4"), ("2001:db8::7", "ip6"), ("north.example", "dns")):
        name = f"node-{kind}"
        caretrace("init", "--name", name, "--home", name, "--host", host, "--no-passphrase", folder=tmp_path)

        config = load_config(Home(tmp_path / name), {})

        assert config.advertise == (f"/{kind}/{host}/tcp/4101",)
        assert config.listen == ("/ip4/0.0.0.0/tcp/4101", "/ip6/::/tcp/4101")


@pytest.mark.parametrize(
    ("listen", "to", "addresses", "listens"),
    [
        # Found by the port on which it listens: it listens on the new one too.
        ("/ip4/0.0.0.0/tcp/4101", ("--port", "4102"), "/dns/north.example/tcp/4102", ["/ip4/0.0.0.0/tcp/4102"]),
        ("/ip4/0.0.0.0/tcp/4101", ("--host", "2001:db8::7"), "/ip6/2001:db8::7/tcp/4101", ["/ip4/0.0.0.0/tcp/4101"]),
        # A gateway forwards to another port, which does not change.
        ("/ip4/10.0.0.5/tcp/7", ("--port", "4102"), "/dns/north.example/tcp/4102", ["/ip4/10.0.0.5/tcp/7"]),
        # The former address may be no longer this machine's.
        (
            "/dns/north.example/tcp/4101",
            ("--host", "198.51.100.7"),
            "/ip4/198.51.100.7/tcp/4101",
            ["/ip4/0.0.0.0/tcp/4101", "/ip6/::/tcp/4101"],
        ),
    ],
)
def test_a_move_changes_what_the_node_announces_and_where_it_listens_only_if_it_must(
    tmp_path: Path, listen: str, to: tuple[str, ...], addresses: str, listens: list[str]
) -> None:
    caretrace(
        "init", "--name", "north", "--home", "north", "--host", "north.example", "--no-passphrase", folder=tmp_path
    )
    home = Home(tmp_path / "north")
    text = home.config_file.read_text().replace('["/ip4/0.0.0.0/tcp/4101", "/ip6/::/tcp/4101"]', f'["{listen}"]')
    home.config_file.write_text(f"# Ours.\n{text}log_level = 'debug'  # while we look for it\n")

    answer = moved(tmp_path, *to)

    assert (answer["addresses"], answer["listen"], answer["restart"]) == ([addresses], listens, False)
    config = load_config(home, {})
    assert (config.advertise, config.listen, config.log_level) == ((addresses,), tuple(listens), "debug")
    assert json.loads(home.card_file.read_text())["addresses"] == [addresses]
    assert "# while we look for it" in home.config_file.read_text()


def test_a_setting_over_several_lines_is_replaced_whole() -> None:
    others = 'name = "north"\r\n', '[reach]\r\nadvertise = ["x"]\r\n'
    text = 'advertise = [\r\n  "/ip4/192.0.2.1/tcp/1", # old = true\r\n]\r\n'.join(others)

    changed = with_settings(text, {("advertise",): ("/ip4/192.0.2.2/tcp/2",)})

    assert changed == 'advertise = ["/ip4/192.0.2.2/tcp/2"]\r\n'.join(others)


@pytest.mark.parametrize(
    "text", ["gateway.url = 1\nb = 2\n", "b = 2\ngateway = { url = 1 }", 'b = 2\n["g\\u0061teway"]\nurl = 1']
)
def test_a_setting_is_added_to_a_table_in_any_notation(text: str) -> None:
    changed = with_settings(text, {("gateway", "roles"): {"Arzt": "physician"}})

    assert tomllib.loads(changed) == {"b": 2, "gateway": {"url": 1, "roles": {"Arzt": "physician"}}}


def test_an_environment_variable_that_would_win_is_named(tmp_path: Path) -> None:
    caretrace("init", "--name", "north", "--home", "north", "--no-passphrase", folder=tmp_path)
    before = (tmp_path / "north/config.toml").read_text()
    variable = {"CARETRACE_ADVERTISE": "/ip4/192.0.2.9/tcp/4101"}

    done = caretrace("members", "move", "--port", "4102", "--home", "north", folder=tmp_path, more=variable)

    assert done.returncode == 2
    assert "CARETRACE_ADVERTISE" in done.stderr
    assert (tmp_path / "north/config.toml").read_text() == before


def test_settings_with_a_byte_order_mark_are_read_and_changed(tmp_path: Path) -> None:
    home = Home(tmp_path)
    home.config_file.write_text('name = "north"\r\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\r\n', "utf-8-sig")
    assert load_config(home, {}).name == "north"

    save_settings(home, {"retain_years": 10})

    assert load_config(home, {}).retain_years == 10
