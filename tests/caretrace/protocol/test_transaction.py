import random
from dataclasses import dataclass
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.merkle import list_tree
from caretrace.protocol import access, consent, emergency, members, own_log, people, record, study, treatment
from caretrace.protocol.codec import UINT_MAX, DecodeError, Value, encode
from caretrace.protocol.consent import Provision
from caretrace.protocol.members import Officers
from caretrace.protocol.signatures import SignatureError, public_key_of
from caretrace.protocol.transaction import (
    METHODS,
    Envelope,
    Transaction,
    decode_transaction,
    encode_body,
    envelope_leaf,
    payer_of,
    sign_body,
    signing_preimage,
    transaction_id,
)
from tests.support.product_strategies import PRODUCT_CALLS
from tests.support.proposal_strategies import joining, proposed, proposed_from_version_3
from tests.support.record_strategies import RECORD_CALLS
from tests.support.second_signature import second_signature
from tests.support.vectors import from_shown, shown, vector_genesis, vectors

TRANSACTIONS = vectors("transactions")
named = pytest.mark.parametrize("vector", TRANSACTIONS, ids=lambda vector: vector["name"])
CHAIN_ID = vector_genesis().chain_id


@named
def test_a_transaction_decodes_to_what_the_vectors_say(vector: dict[str, Any]) -> None:
    transaction = decode_transaction(bytes.fromhex(vector["envelope"]))

    fields = shown(msgpack.unpackb(transaction.body_bytes))
    assert fields == list(vector["fields"].values())
    assert transaction.body.method == transaction.method.name == vector["fields"]["method"]
    assert encode(transaction.arguments).hex() == vector["arguments"]
    assert shown(msgpack.unpackb(encode(transaction.arguments))) == vector["fields"]["arguments"]
    assert [signature.hex() for signature in transaction.signatures] == vector["signatures"]


@named
def test_ids_leaves_and_preimages_are_those_of_the_vectors(vector: dict[str, Any]) -> None:
    body = bytes.fromhex(vector["body"])
    envelope = bytes.fromhex(vector["envelope"])
    transaction = decode_transaction(envelope)

    assert transaction_id(body).hex() == transaction.id.hex() == vector["id"]
    assert envelope_leaf(envelope).hex() == transaction.leaf.hex() == vector["leaf"]
    assert signing_preimage(body).hex() == vector["preimage"]
    assert envelope_leaf(envelope) == list_tree.leaf_hash(envelope)


@named
def test_the_signatures_of_the_vectors_verify_and_are_ours(vector: dict[str, Any]) -> None:
    seeds = {key["public"]: bytes.fromhex(key["seed"]) for key in vectors("keys")["signing"]}
    body = bytes.fromhex(vector["body"])
    signers = [signer[2:] for signer in vector["fields"]["signers"]]

    decode_transaction(bytes.fromhex(vector["envelope"])).verify_signatures()

    assert [sign_body(body, seeds[signer]).hex() for signer in signers] == vector["signatures"]


@named
def test_a_body_is_written_as_the_vectors_have_it(vector: dict[str, Any]) -> None:
    fields = {name: from_shown(value) for name, value in vector["fields"].items()}
    arguments = METHODS[fields["method"]].form.decode(bytes.fromhex(vector["arguments"]))

    body = encode_body(
        fields["chain_id"],
        fields["nonce"],
        fields["not_after_s"],
        fields["payer"],
        fields["signers"],
        fields["method"],
        arguments,
    )

    assert body.hex() == vector["body"]


def test_every_method_has_a_vector() -> None:
    assert {vector["fields"]["method"] for vector in TRANSACTIONS} == METHODS.keys()


# Laws.
digests = st.binary(min_size=32, max_size=32)
uints = st.integers(0, UINT_MAX)
SIGNING = emergency.OutageSigning(bytes(16), 1_800_000_000, "south", (bytes(32),), (bytes(64),))
codes = st.from_regex(r"\A[A-Za-z0-9][A-Za-z0-9-]{0,31}\Z")
names = st.from_regex(r"\A[a-z][a-z0-9-]{0,31}\Z")
roles = st.builds("{}/{}".format, names, codes)
tags = st.binary(min_size=16, max_size=16)
periods = st.builds(consent.Period, st.none() | uints, st.none() | uints)
keys = st.none() | digests
distinct = st.lists(digests, min_size=1, max_size=4, unique=True).map(tuple)


def few(values: st.SearchStrategy[Any]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.lists(values, max_size=3).map(tuple)


def provisions(levels: int) -> st.SearchStrategy[Provision]:
    below: st.SearchStrategy[tuple[Any, ...]] = st.just(()) if levels == 1 else few(provisions(levels - 1))
    effects = st.sampled_from(["permit", "deny"])
    return st.builds(
        Provision,
        effect=effects,
        period=periods,
        practitioners=few(digests),
        members=few(names),
        roles=few(roles),
        care_teams=few(digests),
        studies=few(digests),
        actions=few(codes),
        purposes=few(codes),
        categories=few(codes),
        tags=few(tags),
        records=few(digests),
        days=periods,
        provisions=below,
    )


votes = st.builds(members.SignedVote, st.sampled_from([1, 2, 3]), digests, digests, st.binary(min_size=64, max_size=64))
terms = st.sampled_from(list(study.TERMS))
diseases = few(st.from_regex(r"\AMONDO:[0-9]{7}\Z"))
choices = st.builds(
    study.SealedChoice,
    digests,
    st.binary(max_size=1064),
    few(st.binary(min_size=80, max_size=80)),
    few(st.builds(study.Lock, digests, digests)),
)
rules = st.builds(
    study.ResearchRule,
    permission=terms,
    diseases=diseases,
    modifiers=few(terms),
    categories=few(codes),
    members=few(names),
    researchers=few(digests),
    studies=few(digests),
    until_s=st.none() | uints,
)
words = st.builds(emergency.SealedWords, digests, st.binary(min_size=560, max_size=560))
reasons = st.lists(words, min_size=1, max_size=4).map(tuple)
dates = st.none() | st.sampled_from(["2025", "2025-12-24", "2025-12-24T10:00:00.25+01:00"])
grants = st.builds(consent.Grant, provisions(3), st.none() | uints, keys, st.none() | uints, dates)
study_terms = st.builds(
    study.StudyTerms,
    permission=terms,
    diseases=diseases,
    modifiers=few(terms),
    categories=few(codes),
    start_s=uints,
    end_s=uints,
    protocol=digests,
)
ARGUMENTS: dict[str, st.SearchStrategy[Value]] = {
    "identity.register_patient": st.builds(people.RegisterPatient, digests),
    "identity.enrol_practitioner": st.builds(people.EnrolPractitioner, digests, codes, uints, uints),
    "identity.enrol_practitioner/2": st.builds(people.EnrolWithKeeper, digests, codes, uints, uints, st.booleans()),
    "identity.revoke_practitioner": st.builds(people.RevokePractitioner, digests),
    "identity.reinstate_practitioner": st.builds(people.ReinstatePractitioner, digests),
    "identity.set_former_dids": st.builds(people.SetFormerDids, digests, few(digests)),
    "identity.rotate_key": st.builds(people.RotateKey, digests),
    "identity.delegate": st.builds(people.Delegate, digests, few(codes), uints),
    "identity.end_delegation": st.builds(people.EndDelegation, digests, digests),
    "identity.set_recovery": st.builds(people.SetRecovery, few(digests)),
    "identity.start_recovery": st.builds(people.StartRecovery, digests, digests),
    "identity.confirm_recovery": st.builds(people.ConfirmRecovery, digests, digests),
    "identity.object_to_recovery": st.builds(people.ObjectToRecovery),
    "identity.finish_recovery": st.builds(people.FinishRecovery, digests, digests),
    **RECORD_CALLS,
    "identity.appoint_guardian": st.builds(people.AppointGuardian, digests, digests, few(codes), uints),
    "identity.end_guardianship": st.builds(people.EndGuardianship, digests, digests),
    "record.released": st.builds(record.ReleaseRecord, digests, digests, st.binary(min_size=64, max_size=64)),
    "log.seal": st.builds(own_log.SealLog, uints, digests),
    "access.listed": st.builds(access.NoteListing, digests, st.none() | digests),
    "record.request_correction": st.builds(record.RequestCorrection, digests, reasons),
    "record.refuse_correction": st.builds(record.RefuseCorrection, digests, reasons),
    "record.register": st.builds(
        record.RegisterRecord, digests, codes, few(tags), uints, digests, st.binary(min_size=1, max_size=1024)
    ),
    "consent.grant": grants,
    "access.ask": st.builds(consent.AskForConsent, digests, codes, few(codes), uints, reasons),
    "consent.answer": st.builds(consent.AnswerRequest, digests, st.none() | grants),
    "consent.grant/2": st.builds(consent.at_height, grants, uints),
    "consent.answer/2": st.builds(consent.AnswerRequestAtHeight, digests, st.none() | grants, uints),
    "consent.stop": st.builds(consent.StopSharing, keys, st.sampled_from([None, "south", "south/nurse"]), keys),
    "consent.revoke": st.builds(consent.Revoke, digests),
    "consent.exclude": st.builds(consent.Exclude, provisions(2), st.booleans(), keys, dates),
    "consent.end_exclusion": st.builds(consent.EndExclusion, digests),
    "consent.change_care_team": st.builds(consent.ChangeCareTeam, keys, few(digests), few(digests), keys),
    "consent.set_research_rule": st.builds(study.SetResearchRule, st.none() | rules),
    "access.request_for_study": st.builds(study.RequestForStudy, digests, digests),
    "study.register": st.builds(study.RegisterStudy, keys, study_terms),
    "study.approve": st.builds(study.ApproveStudy, digests, uints, digests),
    "study.stop": st.builds(study.StopStudy, digests),
    "study.enrol": st.builds(study.EnrolPortion, digests, uints),
    "study.withdraw": st.builds(study.WithdrawFromStudy, digests),
    "study.withdraw/2": st.builds(study.WithdrawSealed, choices),
    "consent.set_research_rule/2": st.builds(study.SetSealedRule, choices),
    "access.request_for_study/2": st.builds(
        study.RequestWithTicket,
        digests,
        digests,
        st.builds(study.Ticket, few(digests), st.binary(min_size=64, max_size=64)),
    ),
    "study.amend": st.builds(study.AmendStudy, digests, study_terms, st.just(study.PLAIN_PLAN), st.booleans()),
    "study.register/2": st.builds(
        study.RegisterWithPlan,
        st.none() | digests,
        study_terms,
        st.builds(
            study.Plan, few(st.just(("icd10:E11*", "age:90+"))), st.sampled_from(["shifted", "year"]), st.booleans()
        ),
    ),
    "study.admit": st.builds(study.AdmitToExport, digests, st.tuples(st.builds(study.Applicant, digests, st.none()))),
    "study.count": st.builds(study.CountParticipants, digests, uints, uints, uints),
    "study.return_results/2": st.builds(
        study.ReturnSealedResults, digests, digests, st.tuples(*[st.binary(min_size=1, max_size=64)] * 8)
    ),
    "study.pull": st.builds(study.PullCohort, digests, uints),
    "study.return_results": st.builds(
        study.ReturnResults, digests, digests, digests, st.binary(min_size=1, max_size=1024)
    ),
    "access.request": st.builds(access.RequestAccess, digests, codes, keys),
    "access.served": st.builds(access.ServeAccess, digests),
    "access.received": st.builds(access.ReceiveAccess, digests),
    "access.request/2": st.builds(access.RequestReads, distinct, codes, keys, keys),
    "access.disclose": st.builds(access.DiscloseRecords, distinct, st.just("north"), codes, keys, keys),
    "access.served/2": st.builds(access.ServeReads, distinct),
    "access.received/2": st.builds(access.ReceiveReads, distinct),
    "access.emergency/2": st.builds(emergency.OpenEmergencyByLogin, digests, codes, few(codes), few(words), login=keys),
    "access.emergency": st.builds(emergency.OpenEmergency, digests, codes, few(codes), few(words)),
    "treatment.declare": st.builds(treatment.DeclareTreatment, digests, uints, uints, st.just("inpatient")),
    "treatment.end": st.builds(treatment.EndTreatment, digests),
    "identity.choose_member": st.builds(people.ChooseMember, keys),
    "consent.follow": st.builds(people.Follow, digests, st.just("west"), keys),
    "access.past_emergency": st.builds(
        emergency.ReportEmergency,
        st.builds(emergency.OpenEmergencyByLogin, digests, codes, few(codes), few(words), login=keys),
        st.just(SIGNING),
    ),
    "access.past_read": st.builds(
        emergency.ReportRead,
        st.builds(access.DiscloseRecords, distinct, st.just("north"), codes, keys, keys),
        st.just(SIGNING),
    ),
    "access.vouch": st.builds(emergency.Vouch, digests, digests, keys),
    "access.review": st.builds(emergency.ReviewCase, digests, st.sampled_from(["justified", "unjustified"])),
    **PRODUCT_CALLS,
    "network.propose": st.builds(members.Propose, proposed, keys),
    "network.propose/2": st.builds(members.ProposeAnyChange, proposed_from_version_3, keys),
    "network.propose/3": st.builds(members.ProposeJoining, joining, keys),
    "network.vote": st.builds(members.VoteOn, digests, st.booleans()),
    "network.replace_keys": st.builds(members.ReplaceKeys, keys, keys, keys),
    "network.set_officers": st.builds(members.SetOfficers, st.builds(Officers, st.tuples(digests), uints)),
    "network.take_seat": st.builds(members.TakeSeat),
    "network.evidence": st.builds(members.Evidence, digests, uints, uints, uints, votes, votes),
}


@dataclass(frozen=True)
class Written:
    """A signed envelope, and what went into it."""

    arguments: Value
    body: bytes
    envelope: bytes


@st.composite
def envelopes(draw: st.DrawFn) -> Written:
    method = draw(st.sampled_from(sorted(METHODS)))
    seeds = draw(st.lists(digests, min_size=1, max_size=4, unique=True))
    arguments = draw(ARGUMENTS[method])
    signers = [public_key_of(seed) for seed in seeds]
    nonce = draw(st.binary(min_size=16, max_size=16))
    body = encode_body(CHAIN_ID, nonce, draw(uints), draw(names), signers, method, arguments)
    signatures = tuple(sign_body(body, seed) for seed in seeds)
    return Written(arguments, body, encode(Envelope(body, signatures)))


def verifies(transaction: Transaction) -> bool:
    try:
        transaction.verify_signatures()
    except SignatureError:
        return False
    return True


def test_every_method_has_a_strategy() -> None:
    assert ARGUMENTS.keys() == METHODS.keys()


@given(envelopes())
def test_what_is_written_and_signed_is_read_back_and_verifies(written: Written) -> None:
    transaction = decode_transaction(written.envelope)

    assert transaction.arguments == written.arguments
    assert transaction.body_bytes == written.body
    assert payer_of(written.envelope) == transaction.body.payer
    assert verifies(transaction)


@given(envelopes())
def test_an_independent_library_reads_the_same_bytes_and_writes_them_again(written: Written) -> None:
    body, signatures = msgpack.unpackb(written.envelope)
    fields = msgpack.unpackb(body)

    assert msgpack.packb([body, signatures]) == written.envelope
    assert msgpack.packb(fields) == written.body
    assert msgpack.packb(fields[-1]) == encode(written.arguments)


def judge_mutation(original: bytes, mutated: bytes) -> None:
    """Whatever is done to an accepted envelope: it is refused, or it is itself canonical and badly signed."""
    try:
        transaction = decode_transaction(mutated)
    except DecodeError:
        return

    assert encode(Envelope(transaction.body_bytes, transaction.signatures)) == mutated
    assert transaction.leaf != envelope_leaf(original)
    assert not verifies(transaction)


@given(envelopes(), st.data())
def test_an_envelope_with_any_byte_put_in_left_out_or_changed_is_refused(written: Written, data: st.DataObject) -> None:
    original = written.envelope
    at = data.draw(st.integers(0, len(original) - 1))
    byte = data.draw(st.binary(min_size=1, max_size=1))

    judge_mutation(original, original[:at] + byte + original[at:])
    judge_mutation(original, original[:at] + original[at + 1 :])
    if original[at : at + 1] != byte:
        judge_mutation(original, original[:at] + byte + original[at + 1 :])


@pytest.mark.slow
@pytest.mark.seeds(3, long_from=1)
@named
def test_an_envelope_with_a_bit_flipped_in_any_byte_is_refused(vector: dict[str, Any], seed: int) -> None:
    generator = random.Random(seed)
    original = bytes.fromhex(vector["envelope"])
    for at in range(len(original)):
        mutated = bytearray(original)
        mutated[at] ^= 1 << generator.randrange(8)

        judge_mutation(original, bytes(mutated))


def test_a_second_good_signature_gives_another_leaf_and_the_same_id() -> None:
    seed = bytes(range(32))
    arguments = access.RequestAccess(bytes(32), "TREAT")
    body = encode_body(CHAIN_ID, bytes(16), 1, "north", [public_key_of(seed)], "access.request", arguments)

    first = decode_transaction(encode(Envelope(body, (sign_body(body, seed),))))
    second = decode_transaction(encode(Envelope(body, (second_signature(seed, signing_preimage(body)),))))

    assert verifies(first)
    assert verifies(second)
    assert first.id == second.id
    assert first.leaf != second.leaf


def test_signatures_in_another_order_than_the_signers_do_not_verify() -> None:
    seeds = [bytes([number]) * 32 for number in (1, 2)]
    arguments = people.RegisterPatient(bytes(32))
    signers = [public_key_of(seed) for seed in seeds]
    body = encode_body(CHAIN_ID, bytes(16), 1, "north", signers, "identity.register_patient", arguments)
    signatures = tuple(sign_body(body, seed) for seed in seeds)

    assert verifies(decode_transaction(encode(Envelope(body, signatures))))
    assert not verifies(decode_transaction(encode(Envelope(body, signatures[::-1]))))


def test_a_transaction_of_one_network_is_not_signed_for_another() -> None:
    seed = bytes(range(32))
    arguments = access.RequestAccess(bytes(32), "TREAT")
    here, there = (
        encode_body(chain, bytes(16), 1, "north", [public_key_of(seed)], "access.request", arguments)
        for chain in (CHAIN_ID, bytes(32))
    )

    assert not verifies(decode_transaction(encode(Envelope(there, (sign_body(here, seed),)))))
    assert transaction_id(here) != transaction_id(there)
