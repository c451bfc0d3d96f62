"""Generated clients, stored data and peers of the previous release rely on names that look free to change."""

import pytest

from tests.compatibility import frozen_names
from tests.compatibility.frozen_names import StructLayout, recorded
from tests.compatibility.recorded_interface import unexplained


def test_released_operations_keep_their_tag_and_id() -> None:
    gone = recorded(frozen_names.OPERATIONS) - frozen_names.operations()

    assert unexplained((f"operations > {each}", "is gone") for each in gone) == ""


def test_each_operation_has_a_tag() -> None:
    assert [each for each in frozen_names.operations() if each.startswith("- ")] == [], "see node/servers/api/tags.py"


def test_released_openapi_schemas_keep_their_names() -> None:
    gone = recorded(frozen_names.SCHEMAS) - frozen_names.schema_names()

    assert unexplained((f"schemas > {each}", "is gone") for each in gone) == ""


def test_released_structs_keep_their_tags_and_encoded_fields() -> None:
    assert frozen_names.lost_layouts(frozen_names.struct_layouts()) == set(), (
        "Keep the encoded name with msgspec.field(name=...). Edit a line of structs.txt only to rename its class "
        "or a field of an array, or if no release has stored the struct and the previous one does not need it."
    )


@pytest.mark.parametrize(
    ("released", "current", "is_kept"),
    [
        ("Hello | map type=Hello | card", "Greeting | map type=Hello | card", True),
        ("Hello | map type=Hello | card", "Greeting | map type=Greeting | card", False),
        ("Row | map | number", "Row | map | name number", True),
        ("Row | map | number", "Row | map | mrn", False),
        ("Row | map | number", "Other | map | name number", False),
        ("Row | array | number", "Row | array | number name", True),
        ("Row | array | number", "Row | array | name number", False),
    ],
)
def test_a_struct_may_change_its_class_name_or_gain_fields(released: str, current: str, is_kept: bool) -> None:
    assert StructLayout.parse(current).keeps(StructLayout.parse(released)) is is_kept
