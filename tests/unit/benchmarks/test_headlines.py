"""The README and the chart show the figures of the benchmarks page, with all ratios in one direction."""

import re
from pathlib import Path
from xml.etree import ElementTree

import pytest

from benchmarks.calls.peers import ROOT
from benchmarks.harness import page
from benchmarks.harness.comparison import Comparison, comparison_table, duration, markdown, relative_speed
from benchmarks.report import chart, headlines
from benchmarks.report.headlines import CHART, PAGE, README
from benchmarks.report.repetitions import merged


@pytest.mark.parametrize(
    ("theirs", "shown"), [(0.0314, "0.031×"), (0.5, "0.50×"), (1, "1.0×"), (9.97, "10×"), (1234, "1,200×")]
)
def test_a_ratio_has_two_significant_digits(theirs: float, shown: str) -> None:
    assert relative_speed(1, theirs) == shown


def test_times_and_rates_have_the_same_ratio() -> None:
    table = comparison_table([Comparison("Rate", 10, "SQL", 20), Comparison("Time", 10, "SQL", 20, duration)])
    assert table.splitlines()[2:] == [
        "| Rate | 100,000 /s | SQL: 50,000 /s | 2.0× |",
        "| Time | 10.0 µs | SQL: 20.0 µs | 2.0× |",
    ]


def test_wins_and_losses_reach_the_readme_and_the_chart(tmp_path: Path) -> None:
    for path in (PAGE, CHART):
        (tmp_path / path).parent.mkdir(parents=True)
    rows = [
        Comparison("Async `@job`, end-to-end", 10, "A", 20),
        Comparison("Async `@job`, end-to-end", 10, "B & C", 5),
        Comparison("`Queue`, end-to-end", 10, "A", 0.1),
    ]
    page.replace_section(tmp_path / PAGE, "jobs", comparison_table(rows))
    headlines.update(tmp_path)
    readme = (tmp_path / README).read_text(encoding="utf-8")
    assert "| Async jobs, end-to-end | 100,000 /s | 2.0× A, 0.50× B & C |" in readme
    drawn = ElementTree.parse(tmp_path / CHART).getroot()
    assert [one.get("stroke") for one in drawn if one.get("stroke-width")] == [chart.FASTER, chart.SLOWER, chart.SLOWER]


def test_repeated_runs_give_the_readme_their_median_and_the_page_their_range() -> None:
    runs = [("9,000 µs", "1.2"), ("11.0 ms", "0.84"), ("20.0 ms", "10")]
    title = "Remote calls with 50 models each way"
    heads = ["Workload", "ringcast", "A"]
    table = merged([markdown(heads, [[title, time, f"{time} ({ratio}×)"]]) for time, ratio in runs])
    assert table == markdown(heads, [[title, "11.0 ms", "11.0 ms (1.2×; 0.84 to 10)"]])
    (headline,) = headlines.read(f"<!-- begin nested -->\n{table}\n<!-- end nested -->")
    assert headline.ratios == {"A": "1.2×"}

    table = merged([comparison_table([Comparison(title, 10, "of 1,000 actors", theirs)]) for theirs in (40, 5, 20)])
    assert table.endswith("| 100,000 /s | of 1,000 actors: 50,000 /s | 2.0×; 0.50 to 4.0 |")
    (headline,) = headlines.read(f"<!-- begin nested -->\n{table}\n<!-- end nested -->")
    assert headline.ratios == {"of 1,000 actors": "2.0×"}


def test_a_renamed_row_does_not_silently_leave_the_readme() -> None:
    table = comparison_table([Comparison("Async `@job`, end-to-end", 1, "A", 1)])
    with pytest.raises(LookupError, match="`Queue`, end-to-end"):
        headlines.read(f"<!-- begin jobs -->\n{table}\n<!-- end jobs -->")


def test_the_readme_agrees_with_the_page() -> None:
    text = (ROOT / PAGE).read_text(encoding="utf-8")
    shown = page.section((ROOT / README).read_text(encoding="utf-8"), "headlines")
    assert shown == headlines.readme_table(headlines.read(text))
    assert "--quick" not in text


def test_the_readme_has_at_most_five_rows_with_the_worst_loss() -> None:
    text = (ROOT / PAGE).read_text(encoding="utf-8")
    worst = min(re.findall(r"\b(0\.\d+)×", text), key=float)
    table = headlines.readme_table(headlines.read(text))
    assert len(table.splitlines()[2:]) <= 5
    assert f" {worst}× " in table
