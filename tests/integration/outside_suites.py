"""The cases of other projects' test suites that do not apply to ringcast, as outside_suites.md lists them."""

from __future__ import annotations

import re
from pathlib import Path

PAGE = Path(__file__).with_suffix(".md")


def exceptions(suite: str) -> set[str]:
    """Return the names of the tests in the table for a suite."""
    table = PAGE.read_text().partition(f"| {suite}'s tests |")[2].partition("\n\n")[0]
    return set(re.findall(r"`(test_\w+)`", table))
