"""What a custodian says of a record, whatever its content holds: it is read when the record is served."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caretrace.protocol.codec import encode
from node.hospital.records.release.content_kinds import detect_type_and_title

values = st.recursive(
    st.none() | st.integers() | st.text(st.characters(), max_size=3),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from(("coding", "text", "code")), inner),
    max_leaves=4,
)
named = st.dictionaries(st.sampled_from(("title", "code", "type", "class", "description")), values, min_size=1)


@given(named)
def test_a_resource_of_any_shape_has_a_title_that_can_be_sent(resource: dict[str, Any]) -> None:
    encode(detect_type_and_title(json.dumps({"resourceType": "Observation", **resource}).encode()))


@pytest.mark.parametrize(
    ("code", "title"),
    [
        ({"coding": 5, "text": "Sodium"}, "Sodium"),
        ({"coding": [{"display": "Sodium"}]}, "Sodium"),
        ({"text": "Cut in half \ud83d"}, "Cut in half ?"),
    ],
)
def test_a_record_is_called_by_its_code(code: dict[str, Any], title: str) -> None:
    assert detect_type_and_title(json.dumps({"resourceType": "Observation", "code": code}).encode()).title == title


@pytest.mark.parametrize(("begin", "end"), [(b"[", b"]"), (b'{"a":', b"}")])
def test_a_resource_nested_nearly_too_deep_is_described_all_the_same(begin: bytes, end: bytes) -> None:
    for depth in range(600, 1000):
        detect_type_and_title(b'{"resourceType":"Observation","title":' + begin * depth + b"1" + end * depth + b"}")
