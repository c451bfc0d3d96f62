"""Runs a command of this installation, for work whose code the library must not load into its caller's process."""

import json
import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from importlib.metadata import distributions
from pathlib import Path

from caretrace.client.errors import CareTraceError, Exit, usage_error
from caretrace.client.http import Json

# The arguments come through a pipe: they may have an MRN or a file's name, and every user can see a command line.
_CHILD_PROGRAM = """
import json, sys
from cli.main import main
sys.argv[1:] = json.load(sys.stdin)
main()
"""


def require_whole_program() -> None:
    """Raise ``UsageError`` if only the library is installed. A package named ``cli`` is then the user's own."""
    if not any(distributions(name="caretrace")) and any(distributions(name="caretrace-client")):
        raise usage_error(
            "caretrace-client has no commands and no node, and this needs them", "install the whole package instead"
        )


def run_command(arguments: Sequence[str], environment: Mapping[str, str], *, crash_code: str) -> tuple[Json, int]:
    """Run ``caretrace`` with ``--json``, and return its result and its exit code.

    Raises:
        CareTraceError: the command's error, or ``crash_code`` if it has printed no result.
    """
    require_whole_program()
    # The caller's own ``cli`` or ``storage`` must not hide ours.
    paths = [str(Path(__file__).parents[2]), *filter(None, [environment.get("PYTHONPATH")])]
    environment = {**environment, "PYTHONPATH": os.pathsep.join(paths), "PYTHONOPTIMIZE": ""}
    command = [sys.executable, "-P", "-c", _CHILD_PROGRAM]
    piped = json.dumps([*arguments, "--json"]).encode()
    done = subprocess.run(command, env=environment, input=piped, capture_output=True, check=False)
    try:
        fields: Json = json.loads(done.stdout)
    except ValueError:
        raise CareTraceError(crash_code, done.stderr.decode(errors="replace").strip()) from None
    if error := fields.pop("error", None):
        del fields["schema"]
        raise CareTraceError(**error, exit_code=Exit(done.returncode), facts=fields)
    return fields, done.returncode
