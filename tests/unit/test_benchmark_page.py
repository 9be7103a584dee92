"""A benchmark that measures some rows replaces only those on the page of results."""

from __future__ import annotations

from pathlib import Path

import pytest

from benchmarks.harness import page


def test_rows_are_replaced_in_their_own_section_with_one_note(tmp_path: Path) -> None:
    path = tmp_path / "results.md"
    for section in ("other", "own"):
        page.put(path, section, "| Ten steps | 1 |\n| Ten steps, at once | 2 |", [section])
    for figure in ("3", "4"):
        page.put_rows(path, "own", [["Ten steps", figure]], "Measured: this.", ["own", "steps"])
    other, _, own = path.read_text().partition("<!-- begin own -->\n")
    assert "| Ten steps | 1 |" in other
    assert own.startswith("| Ten steps | 4 |\n| Ten steps, at once | 2 |\n\n`python -m benchmarks own` wrote this.")
    assert own.count("`python -m benchmarks own steps` replaced") == 1
    assert own.endswith("\n<!-- end own -->\n")
    with pytest.raises(LookupError, match="has no row"):
        page.put_rows(path, "own", [["Eleven steps", "5"]], "", ["own"])
