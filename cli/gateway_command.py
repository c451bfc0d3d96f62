"""Reads the options on the command line that starts a gateway, because they override ``gateway.toml``.

Operators put options into drop-ins. Up to release 0.8.0, ``setup`` did so too, in ``setup.conf`` or ``start.sh``.
"""

import re
import shlex
from collections.abc import Iterable

from node.settings.gateway_config import GatewayConfig

GENERATED_MARK = "# Written by caretrace setup, which keeps options that you add to the command.\n"
"""The first line of those two files."""


def option_of(setting: str) -> str:
    """Return the option of ``caretrace gateway`` for a setting."""
    return "--proxy" if setting == "proxies" else f"--{setting.replace('_', '-')}"


def gateway_arguments(command: str) -> list[str]:
    """Return the words of a command line, from its first option on."""
    words = shlex.split(command.replace("\\\n", " "), comments=True)
    return next((words[index:] for index, word in enumerate(words) if word.startswith("--")), [])


def settings_in_command(command: str) -> dict[str, object]:
    """Return the settings that a command line gives, and the value of ``--config``."""
    names = {option_of(each): each for each in (*GatewayConfig.__struct_fields__, "config")}
    settings: dict[str, object] = {}
    proxies = []
    words = iter(gateway_arguments(command))
    for word in words:
        option, equals, value = word.partition("=")
        if option not in names:
            continue
        value = value if equals else next(words, "")
        if option == "--proxy":
            proxies.append(value)
            settings["proxies"] = tuple(proxies)
        else:
            settings[names[option]] = value
    return settings


def without_settings(command: str, settings: Iterable[str]) -> str:
    """Return a service's command line without the options of these settings."""
    options = set(map(option_of, settings))
    kept = []
    words = iter(shlex.split(command))
    for word in words:
        if word in options:
            next(words, "")
        elif word.partition("=")[0] not in options:
            kept.append(word)
    return shlex.join(kept)


def without_generated_command(text: str) -> str:
    """Return a ``setup.conf`` or ``start.sh`` without its mark and its command. All other lines stay."""
    return re.sub(r"(?m)^(ExecStart=|exec caretrace gateway)(.*\\\n)*.*\n?", "", text.replace(GENERATED_MARK, ""))
