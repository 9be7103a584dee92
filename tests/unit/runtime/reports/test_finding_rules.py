"""The table of rules has each rule that the source applies, and no other."""

import re
from pathlib import Path

from ringcast import runtime
from ringcast.runtime.reports.finding import RULES


def test_the_table_has_exactly_the_rules_that_produce_findings() -> None:
    source = "".join(file.read_text("utf-8") for file in Path(runtime.__path__[0]).rglob("*.py"))
    assert set(re.findall(r'\bfinding\(\s*"(\w+)"', source)) == set(RULES)
