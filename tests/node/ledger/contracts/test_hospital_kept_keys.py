"""From protocol version 2 on the ledger knows whose key a hospital keeps, and how they logged in for a read."""

import pytest
from msgspec.structs import replace

from caretrace.protocol.access import ReceiveAccess, RequestAccess, RequestReads
from caretrace.protocol.block import Outcome
from caretrace.protocol.consent import AskForConsent
from caretrace.protocol.emergency import WORDS_SEALED_BYTES, OpenEmergencyByLogin, SealedWords
from caretrace.protocol.people import Delegate, EnrolWithKeeper, SetRecovery
from caretrace.protocol.record import ReleaseRecord, release_preimage
from caretrace.protocol.signatures import sign
from caretrace.protocol.study import RegisterStudy, StudyTerms
from tests.support.json_views import show_person
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service
from tests.support.story import DAY_S, Story

KIM = Actor("kim")
KIM_OF_NORTH = Actor("kim of north")
LOGIN = b"l" * 32
WORDS = (SealedWords(bytes(32), bytes(WORDS_SEALED_BYTES)),)


class Desk(Story):
    """A story in which south keeps kim's key, and ben has his own."""

    def __init__(self) -> None:
        super().__init__()
        assert self.enrol_with(KIM, is_kept=True).code == "ok"
        self.grant(provision(members=("south",), purposes=("TREAT",)))

    def enrol_with(self, who: Actor, *, is_kept: bool, member: str = "south", role: str = "physician") -> Outcome:
        times = (self.time_s, self.time_s + 30 * DAY_S)
        call = EnrolWithKeeper(who.sealing_key, role, *times, is_kept)
        return self.do("identity.enrol_practitioner/2", call, [who, service(member)], member)

    def ask(self, who: Actor, login: bytes | None) -> str:
        call = RequestReads((self.record,), "TREAT", None, login)
        return self.do("access.request/2", call, [who], "south").code

    def emergency(self, *signers: Actor, login: bytes | None) -> str:
        call = OpenEmergencyByLogin(self.pia.key, "OVRER", (), WORDS, login)
        return self.do("access.emergency/2", call, signers, "south").code


def test_whose_key_the_hospital_keeps_reads_by_a_login_and_others_without() -> None:
    desk = Desk()

    assert [desk.ask(KIM, LOGIN), desk.ask(KIM, None)] == ["ok", "login.missing"]
    assert [desk.ask(desk.ben, None), desk.ask(desk.ben, LOGIN)] == ["ok", "login.not_kept"]
    assert [desk.emergency(KIM, login=LOGIN), desk.emergency(KIM, login=None)] == ["ok", "login.missing"]


def test_a_call_that_cannot_name_a_login_is_not_for_kept_keys() -> None:
    desk = Desk()

    assert desk.do("access.request", RequestAccess(desk.record, "TREAT"), [KIM], "south").code == "login.missing"


def test_the_person_says_who_keeps_the_key() -> None:
    desk = Desk()

    shown = [show_person(desk.ledger.state, who.key, desk.time_s) for who in (KIM, desk.ben)]

    assert [each and each["kept_by_member"] for each in shown] == [True, False]


@pytest.mark.parametrize(("is_kept", "code"), [(True, "ok"), (False, "identity.keeper_fixed")])
def test_who_keeps_a_key_never_changes(is_kept: bool, code: str) -> None:
    desk = Desk()

    assert desk.enrol_with(KIM, is_kept=is_kept).code == code
    assert desk.enrol_with(desk.ben, is_kept=not is_kept).code == code


def test_a_kept_key_is_no_second_signer_of_an_emergency() -> None:
    desk = Desk()
    dora = Actor("dora")
    fay = Actor("fay")
    desk.enrol_with(dora, is_kept=True, member="east")
    desk.enrol_with(fay, is_kept=False, member="east")

    assert desk.emergency(desk.ben, dora, login=None) == "emergency.second_not_independent"
    assert desk.emergency(KIM, fay, login=LOGIN) == "ok"


def test_nobody_with_a_kept_key_recovers_a_patients_key_or_acts_for_the_patient() -> None:
    desk = Desk()
    fay = Actor("fay")
    desk.enrol_with(fay, is_kept=False, member="east")

    recovery = desk.do("identity.set_recovery", SetRecovery((fay.key, KIM.key)), [desk.pia])
    helper = desk.do("identity.delegate", Delegate(KIM.key, ("consent",), desk.time_s + DAY_S), [desk.pia])

    assert (recovery.code, recovery.events[0].field) == ("recovery.kept_key", "parties[1]")
    assert (helper.code, helper.events[0].field) == ("delegation.kept_key", "delegate")


def test_a_kept_key_signs_nothing_else_without_a_login() -> None:
    desk = Desk()
    desk.enrol_with(researcher := Actor("rosa"), is_kept=True, role="researcher")
    terms = StudyTerms(
        permission="DUO:0000042",
        diseases=(),
        modifiers=(),
        categories=("laboratory",),
        start_s=desk.time_s,
        end_s=desk.time_s + DAY_S,
        protocol=bytes(32),
    )
    asking = AskForConsent(desk.pia.key, "TREAT", (), desk.time_s + DAY_S, WORDS)

    study = desk.do("study.register", RegisterStudy(None, terms), [researcher], "south")
    ask = desk.do("access.ask", asking, [KIM], "south")
    ask_by_login = desk.do("access.ask", replace(asking, login=LOGIN), [KIM], "south")

    assert (study.code, study.events[0].field) == ("login.missing", "signers")
    assert (ask.code, ask.events[0].field) == ("login.missing", "login")
    assert ask_by_login.code == "ok"


def test_what_was_read_by_a_login_is_confirmed_without_one_and_a_kept_key_is_replaced() -> None:
    desk = Desk()
    call = RequestReads((desk.record,), "TREAT", None, LOGIN)
    access = desk.do("access.request/2", call, [KIM], "south").events[0].accesses[0]
    desk.serve(access)

    assert desk.do("access.received", ReceiveAccess(access), [KIM], "south").code == "ok"
    new_key = desk.replace_key(KIM)
    assert [desk.ask(new_key, None), desk.ask(new_key, LOGIN)] == ["login.missing", "ok"]


def test_the_hospital_alone_does_not_release_a_record_in_a_clinicians_name() -> None:
    desk = Desk()
    desk.enrol_with(KIM_OF_NORTH, is_kept=True, member="north")
    signature = sign(KIM_OF_NORTH.seed, release_preimage(desk.genesis.chain_id, desk.record))
    call = ReleaseRecord(desk.record, KIM_OF_NORTH.key, signature)

    assert desk.do("record.released", call, [service("north")]).code == "release.not_permitted"
