"""The measuring script keeps partial results, and changes only the figures of a page."""

import json
from pathlib import Path

import pytest

from benchmarks import measure_figures
from benchmarks.measure_figures import BEGIN, END, PILOT_BEGIN, Program, format_figures, measure_programs, write_pages
from testnet.pilot_bench.cases import PILOT_CASES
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
    assert "| Transactions at full load | not measured |" in readme.read_text()


def test_the_readme_gets_its_figures_from_the_pilot(tmp_path):
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/performance.md").touch()
    readme = tmp_path / "README.md"
    readme.write_text(f"Before\n{PILOT_BEGIN}\nolder figures\n{END}\nAfter\n")
    feeds = [{"ack_ms": each, "per_second": 5, "final_ratio": 1} for each in (9, 1, 2)]

    write_pages(Program(ROOT, PILOT_CASES, runs={"feed": feeds}), "2 cores", tmp_path)

    assert readme.read_text().startswith(f"Before\n{PILOT_BEGIN}\n\n| figure")
    assert "ACK" not in readme.read_text()
    assert readme.read_text().endswith(f" | 5 a second |\n\n{END}\nAfter\n")


def test_a_failed_run_is_reported_and_loses_no_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_after_one_case(program: Program):
        yield "read", {"p50_ms": 10 if program is own else 40}
        raise OSError("a node has ended")

    monkeypatch.setattr(measure_figures, "measure_gateways", fail_after_one_case)
    monkeypatch.setattr(measure_figures, "RUNS_FILE", tmp_path / "runs.json")
    own = Program(Path("new"), ["read"])
    other = Program(Path("old"), ["read"])

    assert not measure_programs([own, other], runs=2)

    assert "| 10 ms | 10; 10 | 40 ms | 25% |" in format_figures(own, other)
    assert json.loads((tmp_path / "runs.json").read_text())["old"] == {"read": [{"p50_ms": 40}] * 2}


def test_a_failed_case_of_the_pilot_leaves_the_figures_of_the_others(tmp_path, monkeypatch):
    def fail_at_the_peak(cases, _program):
        case = cases[0]
        if case == "peak":
            raise OSError("a node has ended")
        yield case, {each.metric: 7 for each in measure_figures.PILOT_FIGURES}

    monkeypatch.setattr(measure_figures, "measure_pilot", fail_at_the_peak)
    monkeypatch.setattr(measure_figures, "RUNS_FILE", tmp_path / "runs.json")
    page = tmp_path / "docs/performance.md"
    page.parent.mkdir()
    page.write_text((ROOT / "docs/performance.md").read_text())
    (tmp_path / "README.md").touch()
    own = Program(ROOT, PILOT_CASES)

    assert not measure_programs([own], runs=1)
    write_pages(own, "2 cores", tmp_path)

    assert "| `peak` | not measured |" in page.read_text()
    assert "| `growth` | 7 MiB |" in page.read_text()


def test_a_compared_checkout_gets_only_the_settings_that_it_declares(tmp_path):
    settings = tmp_path / "config.toml"
    settings.write_text('[source]\nmllp_ack = "received"\nof_a_later_release = 1\n')

    measure_figures.remove_unknown_settings(settings, Program(ROOT, ()))

    assert settings.read_text() == '[source]\nmllp_ack = "received"\n'
