"""An emergency that reaches the ledger twice, as a transaction and in a report, is shown once unless the two differ."""

from types import SimpleNamespace

from caretrace.protocol.access import DiscloseRecords
from caretrace.protocol.consent import Exclude
from caretrace.protocol.declaring import DECLARED
from caretrace.protocol.emergency import OpenEmergencyByLogin
from caretrace.protocol.ids import IdKind
from caretrace.protocol.outage import encode_request, ordinary_body_of, statement_of
from caretrace.protocol.transaction import decode_transaction, derived_id, encode_envelope, sign_body
from node.ledger.views.emergency_twins import folded_into, is_later_twin, ordinary_twin_of, twin_of, without_twins
from tests.support.break_glass_ledger import JUSTIFICATION, Glass
from tests.support.provisions import provision
from tests.support.small_ledger import service
from tests.support.tables import table


def signed(body, *signers):
    return decode_transaction(encode_envelope(body, [sign_body(body, each.seed) for each in signers]))


class Twins(Glass):
    """Ben has signed an emergency both ways. Each block names what it has: ``ordinary``, ``late``, or both."""

    def __init__(self, *blocks):
        super().__init__(version=9)
        request = self.in_outage(OpenEmergencyByLogin(self.pia.key, "OVRER", (), JUSTIFICATION, None), self.ben)
        ordinary = signed(ordinary_body_of(request, self.genesis.chain_id), self.ben)
        self.cases = {"ordinary": derived_id(ordinary.id), "late": derived_id(request.id)}
        calls = {"ordinary": ordinary, "late": self.report_of(request)}
        for block in blocks:
            assert {each.code for each in self.order(*map(calls.get, block.split()))} == {"ok"}

    def in_outage(self, payload, *signers):
        keys = [each.key for each in signers]
        return signed(encode_request(self.genesis.chain_id, bytes(16), self.time_s, "south", keys, payload), *signers)

    def report_of(self, request):
        statement = statement_of(request)
        return self.sign(DECLARED[type(statement)].name, statement, [service("north")], "north")

    def report_read(self, case):
        read = DiscloseRecords((self.record,), "north", "ETREAT", self.cases[case])
        assert self.order(self.report_of(self.in_outage(read, self.ben, service("north"))))[0].code == "ok"

    def those(self, test):
        return [name for name, case in self.cases.items() if test(self.ledger, case)]


@table(
    "blocks, folded, later",
    {
        "only the transaction": (["ordinary"], [], []),
        "only the report": (["late"], [], []),
        "the transaction comes first": (["ordinary", "late"], ["late"], ["late"]),
        "the report comes first": (["late", "ordinary"], ["late"], ["ordinary"]),
        "both in one block": (["late ordinary"], ["late"], ["late"]),
    },
)
def test_the_late_case_is_folded_and_the_case_that_comes_second_is_no_news(blocks, folded, later):
    story = Twins(*blocks)

    assert (story.those(folded_into), story.those(is_later_twin)) == (folded, later)
    assert story.those(twin_of) == (["ordinary", "late"] if folded else [])


def test_each_case_names_the_other_and_no_further_emergency_of_the_patient():
    story = Twins("late", "ordinary")
    ordinary, late = story.cases.values()
    further = story.open_case()

    assert [twin_of(story.ledger, each) for each in (ordinary, late, further)] == [late, ordinary, None]
    assert folded_into(story.ledger, late) == ordinary


@table(
    "verdicts, folded",
    {
        "only the ordinary case is reviewed": ({"ordinary": "justified"}, ["late"]),
        "only the late one": ({"late": "unjustified"}, []),
        "the same verdict": ({"ordinary": "justified", "late": "justified"}, ["late"]),
        "another verdict": ({"ordinary": "justified", "late": "unjustified"}, []),
    },
)
def test_a_late_case_with_a_verdict_of_its_own_is_shown(verdicts, folded):
    story = Twins("ordinary", "late")
    for name, verdict in verdicts.items():
        assert story.review(story.cases[name], verdict).code == "ok"

    assert story.those(folded_into) == folded


def test_a_reported_read_does_not_make_the_ordinary_case_a_late_one():
    story = Twins("ordinary", "late")
    story.report_read("ordinary")

    assert story.those(folded_into) == ["late"]


def test_a_late_case_is_shown_if_the_ledger_would_have_refused_one_of_its_reads():
    story = Twins("ordinary", "late")
    story.do("consent.exclude", Exclude(provision("deny"), True), [story.pia])
    story.report_read("late")

    assert story.those(folded_into) == []


@table(
    "changes, has_twin",
    {
        "its history begins with the report": (lambda height: {"history_from": height}, True),
        "it begins after the report": (lambda height: {"history_from": height + 1}, False),
        "its index lacks the report": (lambda _: {"locate": lambda _: None}, False),
    },
)
def test_a_node_without_the_block_of_the_report_shows_both_cases(changes, has_twin):
    story = Twins("ordinary", "late")
    whole = {name: getattr(story.ledger, name) for name in ("state", "block", "locate", "history_from")}
    ledger = SimpleNamespace(**whole | changes(story.ledger.head.height))

    assert bool(ordinary_twin_of(ledger, story.cases["late"])) is has_twin


def test_a_trail_has_one_opening_and_one_review_and_all_reads_name_the_ordinary_case():
    story = Twins("ordinary", "late")
    ordinary, late = map(IdKind.CASE.id, story.cases.values())
    actions = ("emergency", "read", "review")
    lines = [SimpleNamespace(action=action, case=case) for action in actions for case in (ordinary, late)]

    shown = without_twins(story.ledger, [*lines, SimpleNamespace(action="grant", case=None)])

    assert [(each.action, each.case) for each in shown] == [
        *((action, ordinary) for action in ("emergency", "read", "read", "review")),
        ("grant", None),
    ]
