"""The seconds of a time identify stored facts, so they are the same in every release."""

import pytest

from node.formats.conversion.datatypes import Hl7Time, parse_time


@pytest.mark.parametrize(
    ("text", "seconds"), [("202601012359+0100", 1_767_308_340), ("202601012400+0100", Hl7Time().seconds)]
)
def test_a_day_ends_before_hour_24(text, seconds):
    assert parse_time(text).seconds == seconds
