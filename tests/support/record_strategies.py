"""Hypothesis strategies for the arguments of the calls about a record's later life, and about links."""

from hypothesis import strategies as st

from caretrace.protocol import people, record
from caretrace.protocol.codec import UINT_MAX, Value

codes = st.from_regex(r"\A[A-Za-z0-9][A-Za-z0-9-]{0,31}\Z")
digests = st.binary(min_size=32, max_size=32)
tags = st.lists(st.binary(min_size=16, max_size=16), max_size=3).map(tuple)
uints = st.integers(0, UINT_MAX)
pointers = st.binary(min_size=1, max_size=1024)
kinds_stated = st.builds(
    record.Kinds,
    st.lists(codes, min_size=1, max_size=3).map(tuple),
    st.lists(tags.filter(bool), max_size=3).map(tuple),
    uints,
    uints,
)
sealed = st.lists(st.binary(min_size=176, max_size=176), min_size=8, max_size=8).map(tuple)

new_records = st.builds(record.NewRecord, kinds_stated, tags, digests, st.binary(min_size=1, max_size=200))
repeating = st.builds(record.RepeatingRecord, kinds_stated, tags, digests, digests, st.none() | digests)

RECORD_CALLS: dict[str, st.SearchStrategy[Value]] = {
    "record.amend": st.builds(record.AmendRecord, digests, codes, tags, uints, digests, pointers),
    "record.register/2": st.builds(record.RegisterRecordOfKinds, digests, kinds_stated, tags, digests, pointers),
    "record.amend/2": st.builds(record.AmendRecordOfKinds, digests, kinds_stated, tags, digests, pointers),
    "record.register/3": st.builds(
        record.RegisterRecords, digests, digests, st.lists(new_records, min_size=1, max_size=3).map(tuple)
    ),
    "record.register/4": st.builds(
        record.RegisterRepeatingRecords, digests, digests, st.lists(repeating, min_size=1, max_size=3).map(tuple)
    ),
    "record.hold": st.builds(record.HoldRecord, digests),
    "record.request_erasure": st.builds(record.RequestErasure, digests),
    "record.take_back": st.builds(record.TakeBackCopy, digests, st.just("west")),
    "labels.released": st.builds(record.ReleaseLabels, digests, st.just("west")),
    "record.destroyed": st.builds(record.DestroyedRecord, digests),
    "record.retained": st.builds(record.RetainRecord, digests, codes, uints),
    "identity.link": st.builds(people.LinkIdentity, sealed),
    "identity.unlink": st.builds(people.UnlinkIdentity, digests),
}
