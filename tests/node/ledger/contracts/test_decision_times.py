"""How long a decision takes where a patient has consented a thousand times, from the real ledger on the disk."""

import time
from pathlib import Path

from caretrace.protocol.codes import CATEGORIES
from caretrace.protocol.consent import Grant, Period, Provision
from caretrace.protocol.record import TAGS_MAX, RegisterRecord
from caretrace.protocol.transaction import derived_id
from node.ledger.contracts.access_decisions import applicable_consents, build_read_request, exhausted_consents
from node.ledger.contracts.entries import PEOPLE, RECORDS, Practitioner
from node.ledger.contracts.policy import RecordFacts, evaluate_consents
from tests.support.live_node import LiveChain
from tests.support.provisions import provision
from tests.support.small_ledger import Actor, service

PIA = Actor("pia")
READERS = [Actor(f"physician {number}") for number in range(50)]
CONSENTS_EACH = 20
DECIDED_WITHIN_S = 0.002
ROUNDS = 12
# Each category together with each label has to be permitted.
LABELS = tuple((bytes([number]) * 16,) for number in range(TAGS_MAX))
KNOWN = RecordFacts(categories=tuple(CATEGORIES.keys() - {"genetics"}), labels=LABELS, days=(2026_03_01, 2026_03_31))


def test_of_a_thousand_consents_of_five_provisions_twenty_decide_within_2_ms(tmp_path: Path) -> None:
    chain = LiveChain(tmp_path)
    chain.register(PIA)
    for reader in READERS:
        chain.enrol(reader)
        grants = [root(reader, number, chain.time_s) for number in range(CONSENTS_EACH)]
        made = chain.order(*(chain.sign("consent.grant", Grant(grant, None), [PIA]) for grant in grants))
        assert {(outcome.code, outcome.events[-1:]) for outcome in made if outcome.code != "ok"} == set()
    registered = chain.do(
        "record.register", RegisterRecord(PIA.key, "laboratory", (), 2026, bytes(32), b"p"), [service("north")]
    )
    record = derived_id(registered.id)
    # What else the machine does only ever adds: the quietest of its rounds is what a reader's decision takes.
    rounds = [[decided_s(chain, reader, record) for reader in READERS] for _ in range(ROUNDS)]
    slowest_s = max(map(min, zip(*rounds, strict=True)))
    chain.close()

    assert slowest_s <= DECIDED_WITHIN_S, f"{1000 * slowest_s:.2f} ms"


def decided_s(chain: LiveChain, reader: Actor, record: bytes) -> float:
    """How long one decision takes the processor, with the reading of what it depends on."""
    state = chain.kept.state
    person = PEOPLE.get(state, reader.key)
    entry = RECORDS.get(state, record)
    assert isinstance(person, Practitioner)
    assert entry is not None
    start_s = time.process_time()
    asked = build_read_request(state, reader.key, person, record, entry, "TREAT", chain.time_s).with_facts(KNOWN)
    consents = applicable_consents(state, PIA.key, asked)
    decision = evaluate_consents(consents, asked, exhausted_consents(state, consents, asked))
    took_s = time.process_time() - start_s
    assert (decision.is_permitted, len(consents)) == (True, CONSENTS_EACH)
    return took_s


def root(reader: Actor, number: int, time_s: int) -> Provision:
    """A permit with four exceptions below it, two of them nested; the last of a reader's twenty permits the reading."""
    inner = provision("permit", categories=("laboratory",), days=Period(2000_01_01, 20010101 + 10_000 * number))
    exceptions = (
        provision("deny", categories=("genetics",)),
        provision("deny", categories=("laboratory",), days=Period(1990_01_01, 20001231 + 10_000 * number)),
        provision("deny", purposes=("HRESCH",), provisions=(inner,)),
    )
    criteria = {"practitioners": (reader.key,), "purposes": ("TREAT", "HRESCH"), "provisions": exceptions}
    return provision(period=Period(None, time_s + 86_400 + number), **criteria)
