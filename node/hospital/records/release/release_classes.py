"""Lets a record holder apply its release policy once for each class of records, instead of once for each record."""

from collections.abc import Callable, Hashable
from dataclasses import fields
from operator import attrgetter

from msgspec.structs import replace

from node.hospital.records.release.release_policy import RecordReleasePolicy
from node.ledger.contracts.policy import RecordFacts
from node.ledger.contracts.record_classes import AccessDecisionCache

# Taken from the declaration, so that a new fact of the policy tells classes apart without a change here.
_holders_facts = attrgetter(
    *(
        each.name
        for each in fields(RecordReleasePolicy)
        if each.name not in ("record", "entry", "facts", "through_originals")
    )
)


def policy_of_class(sample: RecordReleasePolicy, registered: RecordFacts) -> RecordReleasePolicy:
    """Return what a chart's records with the same categories, labels and days share. Each can only be stricter.

    ``registered`` are the sample's facts without what its own conversion adds, such as an X-ray report in its text.
    """
    return RecordReleasePolicy(
        record=sample.record,
        entry=sample.entry,
        facts=replace(registered, together=(), doubtful=()),
        objected_ms=sample.objected_ms,
        protection=sample.protection,
        related_charts=sample.related_charts,
        lapsed=sample.lapsed,
        unended=sample.unended,
    )


def cached_release_refusal_code(
    decisions: AccessDecisionCache[str],
    policy: RecordReleasePolicy,
    decide_alone: Callable[[], str],
    ground: Hashable = None,
) -> str:
    """Return the refusal code that ``decide_alone`` gives for a policy. ``ground`` is what else it depends on."""
    charts = policy.related_charts
    # Rules in the former chart name moved records by their former ids. And no class knows the unended exclusions.
    if charts.moved or policy.unended:
        return decide_alone()
    other_charts = (*charts.linked, *charts.possible)
    through_originals = frozenset(decisions.tested_part(each, other_charts) for each in policy.through_originals)
    return decisions.decide(
        policy.record,
        policy.entry,
        decide_alone,
        facts=policy.facts,
        other_charts=other_charts,
        other_facts=(_holders_facts(policy), through_originals, ground),
    )
