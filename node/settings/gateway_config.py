"""The settings of the gateway's process: ``gateway.toml``.

They have their own file, because the gateway must not read the node's home. It gets ``[gateway]`` from the node.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Literal

import msgspec

from node.settings.config import ENVIRONMENT_PREFIX, convert_settings, is_ip_network, parse_host_port, parse_toml
from node.settings.variables import apply_variables

GATEWAY_PREFIX = f"{ENVIRONMENT_PREFIX}GATEWAY_"
FILE_VARIABLE = f"{GATEWAY_PREFIX}CONFIG"
BEHIND_PROXY = "127.0.0.1:8120"
_PATHS = ("socket", "data", "certificate", "key", "client_secret", "atna_certificate", "atna_key", "atna_clients")


class GatewayConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """One setting for each option of ``caretrace gateway``. ``configs/example-gateway.toml`` explains them."""

    socket: str = ""
    data: str = ""
    listen: str = BEHIND_PROXY
    certificate: str = ""
    key: str = ""
    proxies: tuple[str, ...] = ()
    client_secret: str = ""
    atna: str = ""
    atna_certificate: str = ""
    atna_key: str = ""
    atna_clients: str = ""
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    log_format: Literal["text", "json"] = "text"

    @property
    def start_marker(self) -> Path:
        """An empty file that the gateway touches at its start. Settings that are newer are not in force."""
        return Path(self.data, "started")

    def find_problem(self) -> str:
        """Say why the gateway cannot run with these settings; empty if it can."""
        if not (self.socket and self.data):
            return "the gateway requires --socket and --data, or a --config that has socket and data"
        if parse_host_port(self.listen) is None:
            return f"listen: {self.listen!r} is not of the form HOST:PORT"
        if self.key and not self.certificate:
            return "a key requires a certificate"
        if wrong := [each for each in self.proxies if not is_ip_network(each)]:
            return f"the proxy {wrong[0]!r} is not an IP address or a network, such as 10.0.0.0/28"
        wants_atna = self.atna or self.atna_certificate or self.atna_key or self.atna_clients
        if wants_atna and not (parse_host_port(self.atna) and self.atna_certificate and self.atna_clients):
            return "ATNA requires an address, a certificate, and the senders' certificate authority"
        return ""


def parse_gateway_config(
    data: bytes, file: Path, environment: Mapping[str, str], options: Mapping[str, object]
) -> GatewayConfig:
    """Read the content of ``file``, whose relative paths start at its folder. Variables override it, and options both.

    Raises:
        ConfigError: it is not TOML, or a setting is unknown or has the wrong type.
    """
    content = parse_toml(data, str(file))
    for name in _PATHS:
        if content.get(name) and isinstance(content[name], str):
            content[name] = str(file.parent / content[name])
    variables = apply_variables(content, GatewayConfig, GATEWAY_PREFIX, environment)
    return convert_settings(content | dict(options), GatewayConfig, str(file), variables)
