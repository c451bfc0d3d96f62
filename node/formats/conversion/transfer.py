"""Brings conversions from one process to another, as JSON.

Facts refer to each other by identity. So each is written once, and a reference is its place in the list of all facts.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from decimal import Decimal

import msgspec

from node.formats.conversion.facts import ClinicalFact, Conversion, LabOrder, OrderEvent, OrderHalt

_Places = list[int]


class _PackedFact(msgspec.Struct):
    fact: ClinicalFact
    quotes: _Places
    results: _Places


class _PackedConversion(msgspec.Struct):
    conversion: Conversion
    facts: _Places
    lab_orders: list[tuple[LabOrder, _Places]]
    halts: list[tuple[OrderEvent, OrderHalt]]


def pack_conversions(conversions: Iterable[Conversion]) -> bytes:
    """Encode conversions with all facts that they refer to."""
    facts: list[ClinicalFact] = []
    places: dict[ClinicalFact, int] = {}

    def place(some: Sequence[ClinicalFact]) -> _Places:
        for each in some:
            if places.setdefault(each, len(facts)) == len(facts):
                facts.append(each)
        return [places[each] for each in some]

    packed = [
        _PackedConversion(
            replace(each, facts=[], lab_orders=[], halts={}),
            place(each.facts),
            [(order._replace(facts=()), place(order.facts)) for order in each.lab_orders],
            [*each.halts.items()],
        )
        for each in conversions
    ]
    # The list grows meanwhile, by the facts that only other facts refer to.
    of_facts = [
        _PackedFact(replace(one, quotes=(), results=()), place(one.quotes), place(one.results)) for one in facts
    ]
    return msgspec.json.Encoder(decimal_format="number").encode((of_facts, packed))


def unpack_conversions(data: bytes) -> list[Conversion]:
    """Decode what ``pack_conversions`` has made."""
    decoder = msgspec.json.Decoder(tuple[list[_PackedFact], list[_PackedConversion]], float_hook=Decimal)
    of_facts, packed = decoder.decode(data)

    def at(places: _Places) -> tuple[ClinicalFact, ...]:
        return tuple(of_facts[place].fact for place in places)

    for one in of_facts:
        one.fact.quotes = at(one.quotes)
        one.fact.results = at(one.results)
    return [
        replace(
            each.conversion,
            facts=[*at(each.facts)],
            lab_orders=[order._replace(facts=at(places)) for order, places in each.lab_orders],
            halts=dict(each.halts),
        )
        for each in packed
    ]
