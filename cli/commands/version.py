"""``caretrace version``: the release of this program and of its dependencies."""

import click

from cli.command import Answer, Verb
from cli.layout import facts


@click.command(cls=Verb, example="caretrace version --json")
def version() -> Answer:
    """Show the version of CareTrace, and whether its dependencies have the versions that it was tested with."""
    # Imported late, because every command loads this file.
    import platform
    from importlib.metadata import version as version_of

    from caretrace.merkle.list_tree import IS_COMPILED
    from cli.dependencies import describe, untested

    fields = {
        "version": version_of("caretrace"),
        "python": platform.python_version(),
        "pynacl": version_of("pynacl"),
        "compiled": IS_COMPILED,
    }
    others = untested()
    text = facts([*fields.items(), ("dependencies", describe(others))])
    listed = None if others is None else [each._asdict() for each in others]
    about = [f"Python {platform.python_version()}", "compiled" if IS_COMPILED else "not compiled"]
    return Answer({**fields, "untested": listed}, text).said(
        f"This is CareTrace {version_of('caretrace')}.", *about, f"dependencies: {describe(others)}", mark=None
    )
