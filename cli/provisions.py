"""Options that describe a consent: for whom, for what purpose, which records, how long."""

from collections.abc import Callable
from dataclasses import fields
from functools import partial, wraps
from typing import Any

import click

from caretrace.client.provisions import ConsentOptions
from caretrace.protocol.codes import (
    ACTIONS,
)
from caretrace.protocol.consent import GRANTED_RECORDS_MAX, Period
from cli.times import END, FIRST_DAY, LAST_DAY, MOMENT


def consent_options(function: Callable[..., Any], actions_default: tuple[str, ...] = ("read",)) -> Callable[..., Any]:
    """Give a command the options of a consent, as ``stated``; without an action, every action is meant."""

    @wraps(function)
    def with_wanted(*positional: Any, first_day: int | None, last_day: int | None, **values: Any) -> Any:
        given = {each.name: values.pop(each.name) for each in fields(ConsentOptions) if each.name != "days"}
        stated = ConsentOptions(**given, days=Period(first_day, last_day))
        return function(*positional, stated=stated, **values)

    command: Callable[..., Any] = with_wanted
    many = partial(click.option, multiple=True)
    for option in (
        click.option("--records-until", "last_day", type=LAST_DAY, help="Only records up to this day, month or year."),
        click.option("--records-from", "first_day", type=FIRST_DAY, help="Only records from this day, month or year."),
        click.option("--until", "until_s", type=END, help="End: a time, the end of a day, or 90d, 48h from now."),
        click.option("--from", "from_s", type=MOMENT, help="Start."),
        many("--record", "records", metavar="RECORD", help="Only these records."),
        many("--except", "excepted", metavar="CODE|WHO", help="Except this sensitivity, category, or person."),
        many("--sensitivity", "labels", metavar="CODE", help="Only records with this sensitivity, such as PSY."),
        many("--category", "categories", metavar="CODE", help="Only these categories."),
        many("--purpose", "purposes", metavar="CODE", help="Purpose of use, such as TREAT."),
        many(
            "--action",
            "actions",
            type=click.Choice(list(ACTIONS)),
            default=actions_default,
            show_default=True if actions_default else "every action",
            help="Read; correct, or add records; share: let a member keep a copy.",
        ),
        many(
            "--to",
            metavar="WHO",
            help="A practitioner, a member, a role at one (south/physician), a care team (t-...), or a study (s-...).",
        ),
    ):
        command = option(command)
    return command


def usage_limit_options(function: Callable[..., Any]) -> Callable[..., Any]:
    """Give a command the limits that apply to each practitioner under a grant."""
    uses = click.option("--uses", type=click.IntRange(1, 1_000_000), help="Number of reads for each practitioner.")
    records = click.option(
        "--records-max",
        type=click.IntRange(1, GRANTED_RECORDS_MAX),
        help="Number of different records for each practitioner.",
    )
    return uses(records(function))
