"""The lines that people draw between the messages of a file belong to no message."""

import pytest

from node.formats.hl7v2.segments import split_segments

HEADER = "MSH|^~\\&|ADT"


@pytest.mark.parametrize("rule", ["-----", "==========\n\n", "* * *", "--- message 2 ---", "###\n--- end ---"])
def test_a_rule_does_not_join_the_last_field(rule):
    assert split_segments(f"{HEADER}\nPD1|Y\n{rule}\n" * 2) == [[HEADER, "PD1|Y"]] * 2


def test_a_text_keeps_the_rules_within_it_and_its_last_words():
    text = "NTE|1||Result\n-----\nNegative\n--- not verified ---"

    assert split_segments(f"{HEADER}\n{text}\n-----") == [[HEADER, text]]
