"""Checks whether people can log in at a hospital: reads the settings, and asks the OpenID provider."""

from node.config import GatewaySettings, Home
from node.logins.tokens import ProviderError, discover, load_programs

__all__ = ["ProviderError", "check_programs", "check_provider"]


def check_programs(home: Home, settings: GatewaySettings) -> None:
    """Read the keys of the hospital's programs.

    Raises:
        ConfigError: a key cannot be read, or a scope is not allowed for programs.
    """
    load_programs(home, settings.programs)


def check_provider(home: Home, settings: GatewaySettings) -> None:
    """Fetch the keys of the provider that the settings name.

    Raises:
        ProviderError: it does not answer, or breaks the OpenID Connect protocol.
    """
    discover(settings.issuer, home.resolve(settings.ca) if settings.ca else None)
