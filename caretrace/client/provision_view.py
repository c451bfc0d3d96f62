"""Turns a signed provision into its form in responses. Nodes do that, and so does whoever reads a receipt offline."""

from caretrace.answers import consent as answers
from caretrace.client.times import datetime_from_ms
from caretrace.keys.did import encode_did
from caretrace.protocol.consent import Provision, format_day_number
from caretrace.protocol.ids import IdKind


def show_provision(provision: Provision) -> answers.Provision:
    """Show a provision and those in it; an empty list means no restriction."""
    return answers.Provision(
        effect=provision.effect,
        period=answers.Period(start=_show_time(provision.period.start), end=_show_time(provision.period.end)),
        practitioners=[encode_did(practitioner) for practitioner in provision.practitioners],
        members=list(provision.members),
        roles=list(provision.roles),
        care_teams=[IdKind.TEAM.id(team) for team in provision.care_teams],
        studies=[IdKind.STUDY.id(study) for study in provision.studies],
        actions=list(provision.actions),
        purposes=list(provision.purposes),
        categories=list(provision.categories),
        tags=[tag.hex() for tag in provision.tags],
        records=[IdKind.RECORD.id(record) for record in provision.records],
        days=answers.Days(start=format_day_number(provision.days.start), end=format_day_number(provision.days.end)),
        provisions=[show_provision(child) for child in provision.provisions],
    )


def _show_time(time_s: int | None) -> str | None:
    return None if time_s is None else f"{datetime_from_ms(time_s * 1000):%Y-%m-%dT%H:%M:%SZ}"
