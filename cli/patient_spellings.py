"""Lets a command take its patient in both usual ways: as ``--patient NAME``, and as an argument."""

from collections.abc import Mapping
from typing import NamedTuple

import click

PATIENT_METAVARS = ("PATIENT", "MRN|DID")
"""An argument that the help shows like this is a patient."""
_NAME = "patient_spelling"
_TAKE_AN_ARGUMENT = ("list", "export")
"""A stray word must never choose the patient of a command that changes something."""


class PatientSpelling(NamedTuple):
    """A parameter that is ``added`` to a command, and stands for the one that the command has ``declared``."""

    added: click.Parameter
    declared: click.Parameter

    def as_declared(self, ctx: click.Context, typed: Mapping[str, object]) -> list[str]:
        """Return the words that pass the added parameter's value to the declared one.

        Raises:
            UsageError: both have a value.
        """
        patient = typed.get(_NAME)
        if not isinstance(patient, str):
            return []
        if isinstance(self.declared, click.Argument):
            return [patient]
        if self.declared.name in typed:
            raise click.UsageError(f"Got unexpected extra argument ({patient})", ctx)
        return ["--patient", patient]


def missing_patient_spelling(command: click.Command) -> PatientSpelling | None:
    """Return the way to name its patient that a command has not declared."""
    argument = next((each for each in command.params if isinstance(each, click.Argument)), None)
    option = next((each for each in command.params if "--patient" in each.opts), None)
    if argument and not option and argument.metavar in PATIENT_METAVARS:
        text = "The patient, in place of the argument."
        return PatientSpelling(
            click.Option(["--patient", _NAME], metavar=argument.metavar, help=text, expose_value=False), argument
        )
    if option and not argument and command.name in _TAKE_AN_ARGUMENT:
        return PatientSpelling(click.Argument([_NAME], metavar="[PATIENT]", required=False, expose_value=False), option)
    return None
