"""Starts the command ``caretrace``, also as ``python -m caretrace`` and beside a user's own ``cli.py``."""

import os
import sys
from importlib import import_module
from pathlib import Path

from caretrace.paths import is_dir

_INSTALLATION = str(Path(__file__).parents[1])


def main() -> None:
    """Run the command line. Our top-level packages have common names, so they must come before the user's."""
    if not is_dir(Path(_INSTALLATION, "cli", "offline")):
        sys.exit("caretrace-client has no commands: install the whole package instead")
    if users_paths := os.environ.get("PYTHONPATH"):
        # Nodes and gateways are child processes.
        os.environ["PYTHONPATH"] = os.pathsep.join(dict.fromkeys([_INSTALLATION, *users_paths.split(os.pathsep)]))
    if users_paths or __name__ == "__main__":
        sys.path.insert(0, _INSTALLATION)
    import_module("cli.entry").main()  # The library itself never imports the command line.


if __name__ == "__main__":
    main()
