"""Three releases together run every slow case, and each runs every function on every store."""

import pytest

from tests.thirds import postponed

STORES = ("sqlite", "postgresql", "redis")


@pytest.mark.parametrize("count", [1, 2, 3, 10, 30])
def test_three_releases_run_every_case_and_each_keeps_every_store(count: int) -> None:
    cases = {f"test_a.py::test_grid[{store}-{number}]" for store in STORES for number in range(count)}
    runs = [cases - postponed(cases, minor_version) for minor_version in (9, 10, 11)]
    assert set[str]().union(*runs) == cases
    for run in runs:
        assert len(run) <= count + 2
        assert all(any(store in case for case in run) for store in STORES)


def test_a_function_with_three_cases_is_not_rotated() -> None:
    cases = [f"test_a.py::test_{name}[{number}]" for name in "ab" for number in range(3)]
    assert not postponed([*cases, "test_a.py::test_plain"], 9)
