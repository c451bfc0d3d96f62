"""Warns of ``CARETRACE_`` variables that have no effect."""

from collections.abc import Mapping

from cli.prompts import print_status
from node.settings.unknown_variables import describe_unknown_variables


def warn_of_unknown_variables(environment: Mapping[str, str]) -> None:
    """Print a warning for each."""
    for sentence in describe_unknown_variables(environment):
        print_status(f"warning: {sentence}")
