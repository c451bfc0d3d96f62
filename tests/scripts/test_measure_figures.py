"""The measuring script keeps partial results, and changes only the figures of a page."""

import json
from pathlib import Path

import pytest

from scripts import measure_figures
from scripts.measure_figures import BEGIN, END, Program, format_figures, measure_programs, write_pages
from tests.support.source_tree import ROOT


def test_a_page_gets_the_medians_and_keeps_its_text(tmp_path: Path) -> None:
    (tmp_path / "docs").mkdir()
    page = tmp_path / "docs/performance.md"
    readme = tmp_path / "README.md"
    page.write_text((ROOT / "docs/performance.md").read_text())
    readme.write_text(f"Before\n{BEGIN}\nolder figures\n{END}\nAfter\n")

    write_pages(Program(ROOT, (), runs={"screen": [{"seconds": each} for each in (9, 1, 2)]}), "2 cores", tmp_path)

    assert "| `screen` | 2 s | 9; 1; 2 |" in page.read_text()
    assert "| `bulk` | not measured |" in page.read_text()
    assert readme.read_text().startswith(f"Before\n{BEGIN}\n\n| figure")
    assert readme.read_text().endswith(f" |\n\n{END}\nAfter\n")


def test_a_failed_run_is_reported_and_loses_no_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_after_one_case(program: Program):
        yield "read", {"p50_ms": 10 if program is own else 40}
        raise OSError("a node has ended")

    monkeypatch.setattr(measure_figures, "measure_gateways", fail_after_one_case)
    monkeypatch.setattr(measure_figures, "RUNS_FILE", tmp_path / "runs.json")
    own = Program(Path("new"), ["read"])
    other = Program(Path("old"), ["read"])

    assert not measure_programs([own, other], runs=2, limit_s=600)

    assert "| 10 ms | 10; 10 | 40 ms | 25% |" in format_figures(own, other)
    assert json.loads((tmp_path / "runs.json").read_text())["old"] == {"read": [{"p50_ms": 40}] * 2}
