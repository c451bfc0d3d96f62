"""Every setting of node and gateway has a variable, and a variable that does nothing is named."""

import tomllib
from pathlib import Path

import msgspec
import pytest

from node.settings.config import BucketSettings, Config, ConfigError, parse_config
from node.settings.gateway_config import GATEWAY_PREFIX, GatewayConfig, parse_gateway_config
from node.settings.unknown_variables import describe_unknown_variables
from node.settings.variables import variables_of
from tests.support.source_tree import ROOT

SHORT = b'name = "north"\nlisten = ["/ip4/127.0.0.1/tcp/4101"]\npatient_number_system = "urn:oid:2.999.1"\n'


def test_each_setting_has_its_own_variable_and_node_and_gateway_share_only_the_socket() -> None:
    variables = variables_of(Config, "CARETRACE_")
    paths = {each.path for each in variables.values()}

    for name, value in msgspec.structs.asdict(parse_config(SHORT, {})).items():
        own = {(name, each) for each in getattr(value, "__struct_fields__", ())} or {(name,)}
        assert own <= paths or name == "name"
    assert variables.keys() & variables_of(GatewayConfig, GATEWAY_PREFIX).keys() == {"CARETRACE_GATEWAY_SOCKET"}


def test_variables_set_lists_and_tables_and_keep_the_other_settings_of_a_table() -> None:
    environment = {
        "CARETRACE_DISCOVERY_PARTNERS": "east, south",
        "CARETRACE_ADVERTISE": "",
        "CARETRACE_SOURCE_MLLP": "127.0.0.1:2575",
        "CARETRACE_SOURCE_SEARCHES": '["Observation?category=laboratory,vital-signs"]',
        "CARETRACE_GATEWAY_ROLES": '{"Arzt 1" = "physician"}',
        "CARETRACE_GATEWAY_NAMES": "true",
        "CARETRACE_VAULT_URL": "s3://records",
    }

    config = parse_config(SHORT + b'[source]\nmllp_authority = "NORTH"', environment)

    assert (config.discovery_partners, config.advertise) == (("east", "south"), ())
    assert (config.source.mllp, config.source.mllp_authority) == ("127.0.0.1:2575", "NORTH")
    assert config.source.searches == ("Observation?category=laboratory,vital-signs",)
    assert (config.gateway.roles, config.gateway.names) == ({"Arzt 1": "physician"}, True)
    assert config.vault == BucketSettings(url="s3://records")
    assert list(describe_unknown_variables(environment)) == []


@pytest.mark.parametrize("name", ["SOURCE_MLLP", "SOURCE_TREATMENT_DAYS", "GATEWAY_ROLES", "REACH", "HTTP_TCP"])
def test_a_wrong_value_is_refused_by_the_name_of_its_variable(name: str) -> None:
    with pytest.raises(ConfigError, match=f"^CARETRACE_{name}: "):
        parse_config(SHORT, {f"CARETRACE_{name}": "nonsense"})


def test_a_mistyped_variable_is_named_without_its_value() -> None:
    found = list(describe_unknown_variables({"CARETRACE_PASPHRASE": "secret", "CARETRACE_HOME": "/data", "TZ": "UTC"}))

    assert found == ["CARETRACE_PASPHRASE is no setting, and is ignored; did you mean CARETRACE_PASSPHRASE?"]


def test_the_gateways_options_override_its_variables_and_these_its_file() -> None:
    text = b'certificate = "tls.pem"\nlisten = "127.0.0.1:1"\nlog_level = "error"'
    environment = {"CARETRACE_GATEWAY_LISTEN": "127.0.0.1:2", "CARETRACE_GATEWAY_LOG_LEVEL": "debug"}

    config = parse_gateway_config(text, Path("/etc/caretrace/gateway.toml"), environment, {"listen": "127.0.0.1:3"})

    assert config == GatewayConfig(certificate="/etc/caretrace/tls.pem", listen="127.0.0.1:3", log_level="debug")


def test_the_gateways_example_has_every_setting_with_its_default() -> None:
    file = ROOT / "configs/example-gateway.toml"

    assert tuple(tomllib.loads(file.read_text())) == GatewayConfig.__struct_fields__
    assert parse_gateway_config(file.read_bytes(), file, {}, {}) == GatewayConfig()
