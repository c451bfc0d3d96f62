"""The manual lists every way in which content or a key can leave a hospital, with its line and its test."""

import ast
import re

from tests.support.source_tree import ROOT, python_files, syntax_of

PAGE = ROOT / "docs" / "security" / "members.md"
SECTION = PAGE.read_text().partition("## What leaves a hospital")[2].partition("\n## ")[0]
ROWS = [[cell.strip() for cell in row.split("|")[1:-1]] for row in SECTION.splitlines() if row.startswith("| ")][1:]


def test_every_request_that_custody_answers_is_in_the_table_and_no_other() -> None:
    declared = {
        ast.literal_eval(node.value.args[0] if isinstance(node.value, ast.Call) else node.value)
        for path in python_files("node")
        if {"access_log", "messages", "people", "records", "research"} & {*path.relative_to(ROOT).parent.parts}
        for node in syntax_of(path).body
        if re.match(r"\w+_SERVICE\b", ast.unparse(node))
    }

    listed = {name for way, *_ in ROWS for name in re.findall(r"`(custody\.[a-z_.-]+|staff[a-z_.-]*)`", way)}

    assert "custody.key" in declared
    assert listed == declared


def test_every_way_names_its_line_and_tests_that_exist() -> None:
    tests = {name for path in python_files("tests") for name in re.findall(r"def (test_\w+)", path.read_text())}

    for way, _what, line, shown_by in ROWS:
        named = set(re.findall(r"`(test_\w+)`", shown_by))

        assert line, way
        assert named, way
        assert named <= tests, way
