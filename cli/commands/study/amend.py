"""``caretrace study amend``: proposes a study's next version, while the approved one runs on."""

from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime
from pathlib import Path
from typing import get_args

import click

from caretrace.answers.study import Study
from caretrace.client.http import from_hex
from caretrace.client.lookup import call_operation, resolve_id_prefix
from caretrace.client.provisions import parse_category
from caretrace.client.sending import require_protocol
from caretrace.client.session import Session
from caretrace.operations.study import STUDY, OneStudy
from caretrace.protocol.ids import IdKind
from caretrace.protocol.study import (
    PARTICIPATION_SINCE,
    AmendStudy,
    Dates,
    Plan,
    StudyRegistered,
    StudyTerms,
)
from cli.command import CliCommand, CommandResult
from cli.commands.study.plans import digest_of, format_amendment, parse_criteria, plan_of
from cli.commands.study.terms import parse_duo_term, parse_mondo_term
from cli.options import FILE, with_transaction_session
from cli.times import END, MOMENT
from cli.writing import submit_payload


@click.command(
    "amend",
    cls=CliCommand,
    example="caretrace study amend s-mfrgg --until 500d --as ren --node south",
)
@click.argument("study_id", metavar="STUDY")
@click.option("--as", "who", metavar="NAME", help="The researcher who is to lead it.  [the only key in the wallet]")
@click.option("--protocol", metavar="FILE", type=FILE, help="The new protocol.")
@click.option("--from", "from_s", type=MOMENT, help="The new start.")
@click.option("--until", "until_s", type=END, help="The new end.")
@click.option("--permission", metavar="TERM", help="The new kind of research, such as HMB.")
@click.option("--disease", "diseases", metavar="MONDO", multiple=True, help="All of its diseases.")
@click.option("--modifier", "modifiers", metavar="TERM", multiple=True, help="All of its commitments, or none.")
@click.option("--category", "categories", metavar="CATEGORY", multiple=True, help="All categories that it reads.")
@click.option("--include", "criteria", metavar="TERMS", multiple=True, help="All of its criteria, or none.")
@click.option("--dates", type=click.Choice(get_args(Dates), case_sensitive=False), help="The dates that it gets.")
@click.option("--with-names/--without-names", default=None, help="Whether it asks for records with names.")
@click.option("--ask-again", is_flag=True, help="Need new consents, even if the study asks for nothing more.")
@with_transaction_session
def amend_study(
    session: Session,
    study_id: str,
    who: str | None,
    protocol: Path | None,
    from_s: int | None,
    until_s: int | None,
    permission: str | None,
    diseases: tuple[str, ...],
    modifiers: tuple[str, ...],
    categories: tuple[str, ...],
    criteria: tuple[str, ...],
    dates: Dates | None,
    with_names: bool | None,
    ask_again: bool,
) -> CommandResult:
    """Change, extend, resume or take over a study. It needs protocol version 7.

    What you leave out stays as in the running version, which goes on until an ethics board approves the amendment.
    It replaces an amendment that still waits. Participants are asked again if it adds categories, diseases or names,
    drops a commitment, or changes permission, dates or hospital.
    """
    require_protocol(session, PARTICIPATION_SINCE)
    found = resolve_id_prefix(session, IdKind.STUDY, study_id)
    old, _ = call_operation(session, STUDY, OneStudy(found))
    terms = StudyTerms(
        permission=parse_duo_term(permission or _code(old.permission)),
        # A new --permission does not keep the old diseases.
        diseases=tuple(map(parse_mondo_term, diseases if diseases or permission else old.diseases)),
        modifiers=tuple(map(parse_duo_term, _typed_or(modifiers, [*map(_code, old.modifiers)]))),
        categories=tuple(map(parse_category, categories or old.categories)),
        start_s=from_s or int(datetime.fromisoformat(old.start).timestamp()),
        end_s=until_s or int(datetime.fromisoformat(old.end).timestamp()),
        protocol=digest_of(protocol) if protocol else from_hex(old.protocol),
    )
    old_plan = plan_of(old)
    plan = Plan(
        parse_criteria(_typed_or(criteria, [*map(",".join, old_plan.include)]), terms.categories),
        dates or old_plan.dates,
        old_plan.names if with_names is None else with_names,
    )
    done = submit_payload(
        session,
        session.only_key(who),
        "study.amend",
        AmendStudy(IdKind.STUDY.parse(found), terms, plan, ask_again),
        lambda committed: {"study": found, "version": committed.event(StudyRegistered).version},
    )
    if not session.waits:
        return done.with_warnings([f"This replaces all of version {old.amendment.version}."] if old.amendment else [])
    new, _ = call_operation(session, STUDY, OneStudy(found))
    return replace(done, note=format_amendment(session, new)).with_warnings([*_warnings(old, new)])


def _warnings(old: Study, new: Study) -> Iterator[str]:
    """Say what the researcher may have overlooked, given the study before and after their proposal."""
    if not new.amendment:
        return
    if old.amendment:
        running = _by_option(old)
        waiting = _by_option(old.amendment)
        proposed = _by_option(new.amendment)
        # The waiting amendment had changed these options, and the new one has the running version's values again.
        dropped = [option for option in running if waiting[option] != proposed[option] == running[option]]
        if old.asks_again and not new.asks_again:
            dropped.append("--ask-again")
        if dropped:
            yield (
                f"This drops what version {old.amendment.version} proposed: {', '.join(dropped)}. "
                "To keep that, amend again with all changes."
            )
    if new.contact and new.amendment.researcher != new.researcher:
        yield f"Participants still ask {new.contact}. Change that after the approval: caretrace study describe"


def _by_option(version: Study) -> dict[str, object]:
    plan = plan_of(version)
    return {
        "--as": version.researcher,
        "--protocol": version.protocol,
        "--from": version.start,
        "--until": version.end,
        "--permission": version.permission,
        "--disease": version.diseases,
        "--modifier": version.modifiers,
        "--category": version.categories,
        "--include": plan.include,
        "--dates": plan.dates,
        "--with-names/--without-names": plan.names,
    }


def _code(shown_term: str) -> str:
    return shown_term.partition(" ")[0]


def _typed_or(typed: tuple[str, ...], old: list[str]) -> list[str]:
    return [each for each in typed if each.lower() != "none"] if typed else old
