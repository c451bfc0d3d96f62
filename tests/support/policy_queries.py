"""Short ways to put a question to the policy, and to write a consent down that it decides by."""

from caretrace.protocol.consent import Provision
from node.ledger.contracts.entries import ConsentEntry
from node.ledger.contracts.policy import PolicyRequest, day_range
from tests.support.provisions import PRACTITIONERS, RECORDS

CONSENT = b"\x11" * 32
OTHER = b"\x22" * 32
NOW = 100


def consent(
    root: Provision, *, uses: int | None = None, is_exclusion: bool = False, ended_ms: int | None = None
) -> ConsentEntry:
    return ConsentEntry(
        patient=b"p" * 32,
        is_exclusion=is_exclusion,
        emergency=False,
        provision=root,
        uses=uses,
        records_max=None,
        delegate=None,
        dated=None,
        height=1,
        time_ms=1,
        ended_ms=ended_ms,
        previous=None,
    )


def ask(
    *,
    practitioner: bytes | None = PRACTITIONERS[0],
    role: str = "north/physician",
    action: str = "read",
    purpose: str = "TREAT",
    category: str = "laboratory",
    tags: tuple[bytes, ...] = (),
    year: int = 2020,
    day: int = 0,
    time_s: int = NOW,
    care_teams: tuple[bytes, ...] = (),
    study: bytes | None = None,
) -> PolicyRequest:
    member = role.partition("/")[0]
    days = day_range(year, day)
    return PolicyRequest(
        practitioner=practitioner,
        member=member,
        role=role,
        action=action,
        purpose=purpose,
        records=RECORDS[:1],
        category=category,
        tags=tags,
        days=days,
        time_s=time_s,
        care_teams=care_teams,
        study=study,
    )
