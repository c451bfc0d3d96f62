import pytest

from caretrace.protocol.codes import (
    CONFIDENTIALITY,
    CONFIDENTIALITY_SYSTEM,
    SENSITIVITIES,
    labels_including,
    labels_meant,
)
from caretrace.protocol.consent import LIST_LENGTH_MAX
from node.hospital.records.labels.tags import TAGS_PER_LABEL


@pytest.mark.parametrize(
    ("label", "included"),
    [
        ("SPI", "BH COGN DVD EMOTDIS MH PSY PSYTHPN SUD ETHUD OPIOIDUD"),
        ("SUD", "ETHUD OPIOIDUD"),
        ("ETH", "SUD ETHUD OPIOIDUD"),
        ("HIV", ""),
    ],
)
def test_a_sensitivity_includes_those_below_it(label: str, included: str) -> None:
    assert set(labels_meant(label, "deny")) | {"ETH"} == {label, "ETH", *included.split()}
    assert set(labels_meant(label, "permit")) == {label, *included.split()}


def test_a_denial_means_a_level_of_confidentiality_and_those_above_and_a_permit_those_below() -> None:
    assert labels_meant("R", "deny") == ("R", "V")
    assert labels_meant("N", "permit") == ("N", "M", "L", "U")


@pytest.mark.parametrize(
    ("label", "included"),
    [("MH", "PSY PSYTHPN"), ("PSY", "MH PSYTHPN"), ("GDIS", "SCA SICKLE"), ("VIO", "SDV MST")],
)
def test_a_denial_also_means_the_labels_that_others_use_for_the_same_thing(label: str, included: str) -> None:
    assert set(labels_meant(label, "deny")) == {label, *included.split()}
    assert labels_meant(label, "permit") == (label,)


def test_a_record_can_be_named_by_every_label_that_includes_its_own() -> None:
    assert set(labels_including("OPIOIDUD")) == {"OPIOIDUD", "SUD", "SPI", "ETH", "BH"}
    assert set(labels_including("M")) == {"U", "L", "M"}


def test_all_levels_are_labels_and_a_provision_has_room_for_every_label() -> None:
    assert {code for code, (system, _) in SENSITIVITIES.items() if system == CONFIDENTIALITY_SYSTEM} == {
        *CONFIDENTIALITY
    }
    assert len(SENSITIVITIES) <= LIST_LENGTH_MAX


def test_the_two_labels_for_substance_use_deny_each_other_and_no_label_needs_more_tags() -> None:
    assert set(labels_meant("SUD", "deny")) == set(labels_meant("ETH", "deny"))
    assert max(len(labels_including(label)) for label in SENSITIVITIES) <= TAGS_PER_LABEL
