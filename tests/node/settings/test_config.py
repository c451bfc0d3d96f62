import tomllib
from pathlib import Path

import msgspec
import pytest

from node.settings.config import (
    Config,
    ConfigError,
    format_multiaddr,
    is_multiaddr,
    parse_config,
    parse_host_port,
    user_facing_urls,
)
from node.settings.home import Home, load_config
from tests.support.source_tree import ROOT

EXAMPLE = ROOT / "configs" / "example-config.toml"
SHORT = b'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n'


def test_the_example_names_every_setting_and_states_the_defaults() -> None:
    written = tomllib.loads(EXAMPLE.read_text())

    config = parse_config(EXAMPLE.read_bytes(), {})

    assert set(written) == set(Config.__struct_fields__)
    assert config == msgspec.structs.replace(
        parse_config(SHORT, {}), listen=config.listen, advertise=("/dns4/caretrace.north.example/tcp/4101",)
    )


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("", ("http://127.0.0.1:8101", "http://localhost:8101")),
        ("https://north.example:443", ("https://north.example",)),
        ("https://north.example:8443", ("https://north.example:8443",)),
    ],
)
def test_people_sign_for_the_address_as_browsers_write_it(url: str, expected: tuple[str, ...]) -> None:
    config = parse_config(SHORT + f'http_tcp = "127.0.0.1:8101"\nhttp_url = "{url}"'.encode(), {})

    assert user_facing_urls(config, 8101) == expected


def test_a_short_config_is_enough(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_bytes(SHORT)

    config = load_config(Home(tmp_path), {})

    assert config.name == "north"
    assert config.http_tcp == "off"
    assert config.addresses == ("/ip4/127.0.0.1/tcp/4101",)
    assert Home(tmp_path).socket(config) == tmp_path / "run" / "node.sock"


def test_a_member_may_be_reached_elsewhere_than_the_ledger_says() -> None:
    config = parse_config(SHORT + b'[reach]\nsouth = ["/ip4/10.8.0.2/tcp/4101"]', {})

    assert config.reach == {"south": ("/ip4/10.8.0.2/tcp/4101",)}


def test_the_environment_overrides_every_setting_but_the_name() -> None:
    environment = {
        "CARETRACE_LOG_LEVEL": "debug",
        "CARETRACE_RECORD_BYTES_MAX": "1024",
        "CARETRACE_LISTEN": "/ip4/10.0.0.5/tcp/1,/ip6/::1/tcp/2",
        "CARETRACE_PATIENT_IDENTIFIER_SYSTEMS": "urn:oid:2.999.1,urn:oid:2.999.2",
        "CARETRACE_NAME": "mallory",
        "CARETRACE_HOME": "/elsewhere",
        "LOG_LEVEL": "error",
    }

    config = parse_config(SHORT, environment)

    assert config.log_level == "debug"
    assert config.record_bytes_max == 1024
    assert config.listen == ("/ip4/10.0.0.5/tcp/1", "/ip6/::1/tcp/2")
    assert config.patient_identifier_systems == ("urn:oid:2.999.1", "urn:oid:2.999.2")
    assert config.name == "north"


@pytest.mark.parametrize(
    ("content", "code", "field", "words"),
    [
        (b"name = ", "config.damaged", None, "config.toml"),
        (b"\xff", "config.damaged", None, "config.toml"),
        (b"a = " + b"[" * 5000, "config.damaged", None, "config.toml"),
        (b"", "config.invalid", None, "name"),
        (b'name = "north"', "config.invalid", None, "listen"),
        (SHORT + b'colour = "red"', "config.invalid", None, "colour"),
        (SHORT + b'log_level = "loud"', "config.invalid", "log_level", "log_level"),
        (SHORT + b"record_bytes_max = 0", "config.invalid", "record_bytes_max", "record_bytes_max"),
        (SHORT + b'http_tcp = "everywhere"', "config.invalid", "http_tcp", "HOST:PORT"),
        (SHORT + b'advertise = ["/ip4/10.0.0.5/tcp/0"]', "config.invalid", "advertise", "/tcp/0"),
        (SHORT + b'advertise = ["/ip4/10.0.0.5/tcp/1", 7]', "config.invalid", "advertise", "advertise"),
        (SHORT + b'[reach]\nsouth = ["10.0.0.5:4101"]', "config.invalid", "reach", "10.0.0.5:4101"),
        (SHORT + b'[reach]\nsouth = ["/ip4/10.0.0.5/tcp/0"]', "config.invalid", "reach", "/tcp/0"),
        (SHORT + b'[reach]\nSouth = ["/ip4/10.0.0.5/tcp/1"]', "config.invalid", "reach", "reach"),
        (b'name = "North"\nlisten = ["/ip4/1.2.3.4/tcp/1"]', "config.invalid", "name", "name"),
        (b'name = "north"\nlisten = []', "config.invalid", "listen", "listen"),
        (b'name = "north"\nlisten = ["10.0.0.5:4101"]', "config.invalid", "listen", "10.0.0.5:4101"),
    ],
)
def test_a_config_at_fault_is_refused_and_the_setting_named(
    content: bytes, code: str, field: str | None, words: str
) -> None:
    with pytest.raises(ConfigError) as caught:
        parse_config(content, {})

    assert (caught.value.code, caught.value.field) == (code, field)
    assert words in str(caught.value)


def test_a_fault_in_the_environment_is_laid_at_the_environment() -> None:
    with pytest.raises(ConfigError, match="CARETRACE_LOG_LEVEL") as caught:
        parse_config(SHORT, {"CARETRACE_LOG_LEVEL": "loud"})

    assert caught.value.field == "log_level"


def test_a_missing_config_says_how_to_make_one(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="caretrace init") as caught:
        load_config(Home(tmp_path / "nowhere"), {})

    assert caught.value.code == "config.not_found"


@pytest.mark.parametrize("table", ["gateway", "gateway.roles", "gateway.parameters", "log_sources.pacs", "reach"])
@pytest.mark.parametrize("line", ["register_without_key = true", 'patient_number_system = "urn:x"'])
def test_a_setting_that_was_added_below_a_table_is_named_with_its_place(table: str, line: str) -> None:
    with pytest.raises(ConfigError, match=rf"{line.split(maxsplit=1)[0]} is in the table \[{table}\]; move it above"):
        parse_config(SHORT + f"[{table}]\n{line}".encode(), {})


def test_a_huge_config_is_refused(tmp_path: Path) -> None:
    (tmp_path / "config.toml").write_bytes(b"#" * 100_000)

    with pytest.raises(ConfigError) as caught:
        load_config(Home(tmp_path), {})

    assert caught.value.code == "config.damaged"


@pytest.mark.parametrize(
    ("text", "is_one"),
    [
        ("/ip4/10.0.0.5/tcp/4101", True),
        ("/ip6/::1/tcp/4101", True),
        ("/dns4/north.example/tcp/4101", True),
        ("/ip4/10.0.0.5/tcp/0", False),
        ("/ip4/10.0.0.5/tcp/65536", False),
        ("/ip4/10.0.0.5/tcp/٤", False),
        ("/ip4/::1/tcp/4101", False),
        ("/ip4/10.0.0/tcp/4101", False),
        ("/ip4/10.0.0.5/udp/4101", False),
        ("/dns4/-/tcp/4101", False),
        ("/dns4//tcp/4101", False),
        ("ip4/10.0.0.5/tcp/4101", False),
        ("/ip4/10.0.0.5/tcp/4101/p2p/12D3", False),
        ("", False),
    ],
)
def test_addresses_are_told_from_other_texts(text: str, is_one: bool) -> None:
    assert is_multiaddr(text) is is_one


@pytest.mark.parametrize("host", ["10.0.0.5", "::1", "north.example"])
def test_a_host_and_a_port_make_an_address(host: str) -> None:
    assert is_multiaddr(format_multiaddr(host, 4101))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("127.0.0.1:8101", ("127.0.0.1", 8101)),
        ("[::1]:8101", ("::1", 8101)),
        ("north:0", ("north", 0)),
        ("::1:8101", None),
        ("127.0.0.1", None),
        (":8101", None),
        ("north:99999", None),
        ("[north]:1", None),
    ],
)
def test_a_host_with_a_port_is_read(text: str, expected: tuple[str, int] | None) -> None:
    assert parse_host_port(text) == expected


@pytest.mark.parametrize(
    ("gateway", "field"),
    [
        ('url = "http://fhir.north.example"', "gateway.url"),
        ('url = "https://fhir.north.example/"', "gateway.url"),
        ('url = "fhir.north.example"', "gateway.url"),
        ('issuer = "http://login.north.example"', "gateway.issuer"),
        ('roles = { Arzt = "doctor" }', "gateway.roles"),
        ("reads_per_hour = 0", "gateway.reads_per_hour"),
        ('programs = { lab = { keys = "lab.json", scopes = [] } }', "gateway.programs"),
        ('role = "physician"', "gateway"),
        ('preset = "azure"', "gateway.preset"),
        ('parameters = { redirect_uri = "https://other.example" }', "gateway.parameters"),
        ('parameters = { prompt = "" }', "gateway.parameters"),
        ('scopes = { all = "system/*.rs" }', "gateway.scopes"),
    ],
)
def test_settings_of_the_gateway_that_cannot_be_meant_are_refused_by_name(gateway: str, field: str) -> None:
    with pytest.raises(ConfigError) as refused:
        parse_config(SHORT + f"[gateway]\n{gateway}".encode(), {})

    assert (refused.value.field or "").startswith(field)


@pytest.mark.parametrize(
    ("lines", "setting"),
    [
        ('proxy = "http://ada:secret@proxy.example:3128"', "proxy"),
        ('proxy = "https://proxy.example:3128"', "proxy"),
        ('proxy = "proxy.example"', "proxy"),
        ('proxy_user = "ada:secret"\nproxy_password_file = "keys/proxy.password"', "proxy_user"),
        ('proxy_user = "ada"', "proxy_password_file"),
    ],
)
def test_a_wrong_setting_of_the_proxy_is_named_without_a_password(lines: str, setting: str) -> None:
    with pytest.raises(ConfigError, match=f": {setting}: ") as caught:
        parse_config(f'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\n{lines}'.encode(), {})

    assert "secret" not in str(caught.value)


@pytest.mark.parametrize(
    "line",
    [
        'http_url = "https://north.example/caretrace"',
        'gln = "12"',
        'patient_number_system = "a|b"',
        'patient_identifier_systems = ["a b"]',
        'log_sources = { "a b" = {} }',
        'vault = { url = "records" }',
        'vault = { url = "s3://records", endpoint = "https://objects.example/" }',
        'vault = { url = "s3://records", region = "EU" }',
        'gateway = { url = "https://FHIR.north.example" }',
        'gateway = { issuer = "login.north.example" }',
    ],
)
def test_a_setting_of_the_wrong_form_is_explained_in_words(line: str) -> None:
    with pytest.raises(ConfigError, match=": write ") as refused:
        parse_config(SHORT + line.encode(), {})

    assert "regex" not in str(refused.value)
