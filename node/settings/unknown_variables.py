"""Finds ``CARETRACE_`` variables that have no effect. They get a warning: Kubernetes and scripts set their own."""

from collections.abc import Iterator, Mapping
from difflib import get_close_matches

from node.settings.config import ENVIRONMENT_PREFIX, Config
from node.settings.gateway_config import FILE_VARIABLE, GATEWAY_PREFIX, GatewayConfig
from node.settings.variables import variables_of

_OF_COMMANDS = ("HOME", "IMAGE", "NODE", "PASSPHRASE", "PRIVATE_GROUP", "PYTHON", "TESTNET", "WALLET")


def describe_unknown_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """Yield a sentence for each. It never has the value, which may be a passphrase."""
    known = {
        *variables_of(Config, ENVIRONMENT_PREFIX),
        *variables_of(GatewayConfig, GATEWAY_PREFIX),
        *(ENVIRONMENT_PREFIX + each for each in _OF_COMMANDS),
        FILE_VARIABLE,
    }
    for name in sorted(environment.keys() - known):
        if name == f"{ENVIRONMENT_PREFIX}NAME":
            yield f"{name} is ignored: only config.toml names the member"
        elif name.upper().startswith(ENVIRONMENT_PREFIX):
            similar = get_close_matches(name.upper(), known, n=1, cutoff=0.9)
            yield f"{name} is no setting, and is ignored" + (f"; did you mean {similar[0]}?" if similar else "")
