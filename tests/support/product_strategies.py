"""Arguments of every call about products, of any form that may be written down."""

from typing import Any, get_args

from hypothesis import strategies as st

from caretrace.protocol import product
from caretrace.protocol.codec import UINT_MAX, Value

digests = st.binary(min_size=32, max_size=32)
numbers = st.integers(0, product.SERIES_UNITS_MAX - 1)
texts = st.from_regex(r"\A[!-/0-9:;<=>?A-Z_a-z]{1,20}\Z").filter(lambda text: "#" not in text and "$" not in text)
gtins = st.from_regex(r"\A[0-9]{14}\Z", fullmatch=True)
runs = st.builds(product.Run, numbers, st.integers(1, product.SERIES_UNITS_MAX))
parts = st.builds(product.Part, digests, digests, st.lists(runs, min_size=1, max_size=3).map(tuple))
places = st.builds(product.SerialPosition, digests, numbers, st.lists(digests, max_size=3).map(tuple))


def few(values: st.SearchStrategy[Any]) -> st.SearchStrategy[tuple[Any, ...]]:
    return st.lists(values, max_size=3).map(tuple)


def one_of(values: Any) -> st.SearchStrategy[Any]:
    return st.sampled_from(get_args(values))


goods = st.builds(product.Goods, few(parts), few(digests))
times = st.integers(0, UINT_MAX)
some = few(runs).filter(bool)
PRODUCT_CALLS: dict[str, st.SearchStrategy[Value]] = {
    "product.commission": st.builds(
        product.Commission, gtins, texts, times, digests, st.integers(1, product.SERIES_UNITS_MAX), digests
    ),
    "product.pack": st.builds(product.Pack, goods),
    "product.unpack": st.builds(product.Unpack, digests),
    "product.ship": st.builds(product.Ship, goods, digests, times, digests),
    "product.receive": st.builds(product.Receive, digests, st.booleans()),
    "product.dispense": st.builds(product.Dispense, digests, digests, numbers, digests),
    "product.take_back": st.builds(product.TakeBack, digests, numbers),
    "product.decommission": st.builds(product.Decommission, parts, one_of(product.Ending)),
    "product.recall": st.builds(
        product.Recall, gtins, texts, st.none() | digests, few(runs), st.sampled_from([1, 2, 3])
    ),
    "product.recall/2": st.builds(
        product.RecallWithReason, gtins, texts, st.none() | digests, few(runs), st.just(1), one_of(product.RecallReason)
    ),
    "product.quarantine": st.builds(product.Quarantine, st.none() | digests, digests, some, one_of(product.Reason)),
    "product.resolve": st.builds(product.Resolve, digests, one_of(product.Finding)),
    "product.scan": st.builds(product.Scan, st.none() | digests, digests, numbers),
    "product.split": st.builds(product.Split, digests, goods),
    "product.undo": st.builds(product.Undo, digests, some, st.none() | digests),
    "product.uncommission": st.builds(product.Uncommission, st.lists(parts, min_size=1, max_size=3).map(tuple)),
    "product.dispense/2": st.builds(product.DispenseLate, digests, digests, numbers, digests, times),
    "product.send_back": st.builds(product.SendBack, goods, digests, times, digests),
    "product.correct_lot": st.builds(product.CorrectLot, digests, texts, times),
    "product.derive": st.builds(product.Derive, digests, few(digests).filter(bool)),
    "product.expose_serial": st.builds(product.ExposeSerial, texts, places, places),
}
