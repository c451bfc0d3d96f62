"""Checks that a running node does its job: records arrive, other hospitals can read them, and a backup exists.

What is missing here is a warning and no fault, because a hospital may have chosen it.
"""

import os
import time
from collections.abc import Iterator

from caretrace.answers.checks import DiagnosticFinding
from caretrace.answers.members import Proposal
from caretrace.answers.source import SourceStatus
from caretrace.client.errors import CareTraceError
from caretrace.client.lookup import call_operation, current_members, fetch_current_status
from caretrace.client.session import Session
from caretrace.client.times import rfc3339_from_ms
from caretrace.hosts import is_loopback
from caretrace.operations.operation import NoQuestion
from caretrace.operations.source import SOURCE
from cli.account_changes import describe_coming_loss
from cli.session import home_of_node, load_config_in_force
from cli.sharing import (
    describe_sharing_vote,
    fetch_sharing_proposal,
    format_partners,
    format_sharing_command,
    is_accepted,
)
from node.hospital.access_log.entries import Sources
from node.hospital.access_log.ingest import SOURCES
from node.hospital.access_log.source_checks import check_log_source_states
from node.hospital.ehr.fhir.presets import EhrSearchPlan
from node.hospital.ehr.fhir.type_checks import check_refused_types, format_types_with_sections
from node.settings.config import Config, ConfigError
from node.settings.home import Home, load_config
lazy from node.hospital.backup.sets import read_backup_status


def diagnose_purpose(session: Session) -> Iterator[DiagnosticFinding]:
    """Yield the findings about log sources, backup, sharing, HL7 feed and EHR."""
    home = home_of_node(session)
    config = load_config_in_force(home)
    yield from _check_log_sources(config, session)
    try:
        yield from _check_backup(home, config, session)
        yield from _check_accounts(home, session)
        hospitals = [each.name for each in current_members(session) if each.treats]
        if config.name in hospitals:
            yield from check_sharing(config, fetch_sharing_proposal(session))
        if config.source.mllp != "off" or config.source.fhir:
            source = call_operation(session, SOURCE, NoQuestion())[0]
            yield from check_feed_encryption(config)
            yield from check_feed(source)
            yield from check_ehr_types(config, source)
    except CareTraceError as error:
        yield DiagnosticFinding("node", "doubtful", f"some checks did not finish: {error}", "see the node's log")


def _check_log_sources(config: Config, session: Session) -> Iterator[DiagnosticFinding]:
    try:
        states = session.node.get(SOURCES, Sources).sources
    except CareTraceError as error:
        yield DiagnosticFinding("access log", "bad", str(error), "see the node's log, and docs/operating/repair.md")
        return
    yield from check_log_source_states(config, states, round(time.time() * 1000))


def _check_accounts(home: Home, session: Session) -> Iterator[DiagnosticFinding]:
    """Check the settings in the file, and not those in force: the operator must learn this before the restart."""
    try:
        settings = load_config(home, os.environ).gateway
    except ConfigError:
        return  # That is a finding already.
    if settings.issuer and (loss := describe_coming_loss(session, settings)):
        yield DiagnosticFinding("logins", "doubtful", loss, "caretrace login accounts")


def _check_backup(home: Home, config: Config, session: Session) -> Iterator[DiagnosticFinding]:
    if any(each.kind in ("backup_old", "no_second_place") for each in fetch_current_status(session).duties or ()):
        return  # That alert is a finding already.
    if made_ms := read_backup_status(home).made_ms:
        yield DiagnosticFinding("backup", "good", f"the last backup is of {rfc3339_from_ms(made_ms)}")
    else:
        advice = "wait a minute for the first one" if config.backup_folder else "see docs/operating/back-up.md"
        yield DiagnosticFinding("backup", "doubtful", "no backup of this node is known", advice)


def check_sharing(config: Config, proposal: Proposal | None) -> list[DiagnosticFinding]:
    """Check this hospital's side of a read for an admitted patient. The other hospitals' settings are not known."""
    vote = describe_sharing_vote(proposal)
    if not config.expect_sharing:
        return [DiagnosticFinding("sharing", "good", f"not checked, because expect_sharing is false; {vote}")]
    partners = [each for each in config.discovery_partners if each != config.name]
    missing = []
    if not is_accepted(proposal):
        missing.append(f"{vote}, so a read needs a consent or an emergency")
    if not config.register_without_key:
        missing.append("register_without_key is off, so patients without a key get no chart")
    if not partners:
        missing.append("discovery_partners is empty, so no other hospital is asked for an admitted patient")
    if missing:
        command = format_sharing_command(f"{config.name}-organisation.key")
        advice = f"each hospital types: {command}. If you do not want that, set expect_sharing = false"
        return [DiagnosticFinding("sharing", "doubtful", "; ".join(missing), advice)]
    if obstacles := [DiagnosticFinding("sharing", "doubtful", *each) for each in _find_feed_obstacles(config)]:
        return obstacles
    found = f"other hospitals can read a patient whom they admit, and this one asks {format_partners(partners)}"
    return [DiagnosticFinding("sharing", "good", found)]


def _find_feed_obstacles(config: Config) -> Iterator[tuple[str, str]]:
    source = config.source
    setup = "caretrace setup hl7"
    if not config.patient_number_system:
        yield "patient_number_system is not set, so no patient is found by an MRN", setup
    if source.mllp == "off":
        yield "there is no HL7 feed, so no admission opens a chart unless a program or the desk declares it", setup
    elif not source.treatment_days:
        yield "source.treatment_days is 0, so an admission opens no chart", "remove that setting"
    if source.mllp != "off" and not (source.mllp_store or source.fhir):
        yield "neither source.mllp_store nor source.fhir is set, so the feed's results are not stored", setup
    by_desk = "so the desk must confirm each match with another hospital's chart"
    if not config.national_identifier_system:
        yield f"national_identifier_system is not set, {by_desk}", "if your country has one: " + setup
    elif source.mllp != "off" and not (source.mllp_national_authority or source.fhir):
        yield f"source.mllp_national_authority is not set, {by_desk}, unless PID-3 names the system", setup


def check_feed_encryption(config: Config) -> Iterator[DiagnosticFinding]:
    """Report a plain feed that the network can reach. It is a fault, unless the operator has accepted it."""
    feed = config.source
    if feed.mllp_place and not (feed.is_mllp_encrypted or is_loopback(feed.mllp_place[0])):
        found = f"the feed at {feed.mllp} has no login and no encryption, and a sender can write to any chart"
        advice = "caretrace setup hl7 --unattended --mllp-certificate auto"
        if feed.mllp_plain:
            yield DiagnosticFinding("feed", "doubtful", found, advice)
        else:
            yield DiagnosticFinding("feed", "bad", found, f"{advice}, or accept it with --mllp-plain")


def check_feed(source: SourceStatus) -> Iterator[DiagnosticFinding]:
    """Check that an HL7 v2 feed has begun to send. The node reports one that falls silent."""
    if source.mllp is None:
        return
    advice = f"check that the integration engine sends to {source.mllp}, and: caretrace source problems"
    if source.last_message is None:
        yield DiagnosticFinding("feed", "doubtful", "no HL7 message has come since the node started", advice)
    else:
        yield DiagnosticFinding("feed", "good", f"the last HL7 message came at {source.last_message}")


def check_ehr_types(config: Config, source: SourceStatus) -> Iterator[DiagnosticFinding]:
    """Name the types of the summary that the node does not get from the EHR. The status reports an outage."""
    if source.fhir is None:
        return
    test = "caretrace source test MRN"
    if left_out := EhrSearchPlan(config.source).left_out():
        found = f"source.searches leaves out {format_types_with_sections(left_out)}, so summaries lack them"
        yield DiagnosticFinding("ehr", "doubtful", found, "add them to that setting, or remove it")
    if source.not_permitted:
        yield from check_refused_types(source.not_permitted)
    elif source.not_permitted is None:
        found = "no chart is being kept in sync now, so it is not known which types the EHR permits"
        yield DiagnosticFinding("ehr", "doubtful", found, test)
    elif not source.outage:
        yield DiagnosticFinding("ehr", "good", "the EHR has refused no search for a type of the summary")
