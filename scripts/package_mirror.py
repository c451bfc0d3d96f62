"""Prints shell assignments that give uv the package mirror of pip, and pip that of uv. ``scripts/setup`` runs it.

Neither installer reads the other's settings, and a hospital has usually configured only one of them.
"""

import os
import shlex
from collections.abc import Iterator, Mapping
from configparser import RawConfigParser
from pathlib import Path

UV_VARIABLES = {
    "index-url": "UV_INDEX_URL",
    "extra-index-url": "UV_EXTRA_INDEX_URL",
    "find-links": "UV_FIND_LINKS",
    "trusted-host": "UV_INSECURE_HOST",
    "cert": "SSL_CERT_FILE",
    "client-cert": "SSL_CLIENT_CERT",
    "proxy": "ALL_PROXY",
}


def pip_files(environ: Mapping[str, str]) -> list[Path]:
    """Return pip's configuration files. A later one overrides an earlier one."""
    chosen = environ.get("PIP_CONFIG_FILE", "")
    if chosen == os.devnull:
        return []
    system = [Path(folder, "pip/pip.conf") for folder in environ.get("XDG_CONFIG_DIRS", "/etc/xdg").split(":")]
    home = Path(environ.get("HOME", "/"))
    user = [home / ".pip/pip.conf", Path(environ.get("XDG_CONFIG_HOME") or home / ".config", "pip/pip.conf")]
    return [*system, Path("/etc/pip.conf"), *([Path(chosen)] if os.path.isfile(chosen) else user)]


def pip_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of ``pip install``, by their long options."""
    files = RawConfigParser()
    files.read(pip_files(environ))
    pairs = [pair for section in ("global", "install") if section in files for pair in files.items(section)]
    pairs += [(name.removeprefix("PIP_"), value) for name, value in environ.items() if name.startswith("PIP_")]
    return {name.lower().replace("_", "-"): value for name, value in pairs if value}


def shared_settings(environ: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield the environment variables that the two installers lack."""
    pip = pip_settings(environ)
    if uv_index := environ.get("UV_DEFAULT_INDEX") or environ.get("UV_INDEX_URL"):
        yield "PIP_INDEX_URL", pip.pop("index-url", uv_index)
    if pip.get("no-index", "").lower() in ("1", "on", "true", "yes"):
        yield "UV_OFFLINE", "1"
    for option, variable in UV_VARIABLES.items():
        if option in pip and variable not in environ:
            yield variable, ("," if option == "find-links" else " ").join(pip[option].split())


if __name__ == "__main__":
    for name, value in shared_settings(os.environ):
        print(f"export {name}={shlex.quote(value)}")
