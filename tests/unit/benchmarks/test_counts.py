"""The counting of instructions, and the comparison with stored counts."""

import sys

from benchmarks.calls.counts import ROOT, Counter, compare


def kept(instructions: int, calls: int) -> dict[str, dict[str, int]]:
    return {"ask": {"instructions": instructions, "calls": calls}}


def test_equal_or_lower_counts_pass() -> None:
    assert compare(kept(1000, 50), kept(1000, 50)) == []
    assert compare(kept(900, 40), kept(1000, 50)) == []
    assert compare(kept(1022, 53), kept(1000, 50)) == []


def test_a_higher_count_is_reported_with_the_increase() -> None:
    assert compare(kept(1100, 50), kept(1000, 50)) == ["ask: 1100 instructions, +100 (+10.0%) over the stored count"]
    assert compare(kept(1000, 60), kept(1000, 50)) == ["ask: 60 calls, +10 (+20.0%) over the stored count"]


def test_an_operation_without_a_stored_count_fails() -> None:
    assert compare(kept(1, 1), {}) == ["ask: no count is stored"]


def test_only_our_own_instructions_count() -> None:
    def traced(file: str, lines: int) -> int:
        code = compile("\n".join(["x = 1"] * lines), file, "exec")
        counter, before = Counter(), sys.gettrace()
        counter.trace()
        try:
            exec(code, {})
        finally:
            sys.settrace(before)
        return counter.seen

    assert traced("/somewhere/else/router.py", 10) == 0
    assert traced(f"{ROOT}/.venv/lib/ringcast/router.py", 10) == 0
    few, many = (
        traced(f"{ROOT}/ringcast/runtime/routing/router.py", 10),
        traced(f"{ROOT}/ringcast/runtime/routing/router.py", 20),
    )
    assert many - few == 20, "two instructions for each line"
