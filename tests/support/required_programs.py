"""Programs that only some tests need. Without one, these tests are skipped and listed; in CI they fail."""

import os
import shutil
from typing import NoReturn

import pytest

from tests.support.source_tree import ROOT

MISSING = "missing program"


def skip_unless_ci(reason: str) -> NoReturn:
    if os.environ.get("CI"):
        pytest.fail(reason, pytrace=False)
    pytest.skip(reason)


def require_program(*names: str) -> str:
    """Return the path of the first of these programs that is installed."""
    return next(filter(None, map(shutil.which, names)), None) or skip_unless_ci(f"{MISSING}: {names[0]}")


def require_nodejs() -> str:
    """Return the path of Node.js, if ``scripts/setup --tests`` could also install jsdom and the linters."""
    program = require_program("node")
    if not (ROOT / "scripts/javascript/node_modules/installed-lock.json").exists():
        skip_unless_ci(f"{MISSING}: jsdom. scripts/setup --tests needs Node.js 26, npm and its registry")
    return program
