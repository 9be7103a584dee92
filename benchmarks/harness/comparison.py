"""Compares ringcast with an alternative. A relative speed above 1 always means that ringcast is faster."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from statistics import median
from time import perf_counter
from typing import NamedTuple

type Operation = Callable[[], Awaitable[object]]


def duration(microseconds: float) -> str:
    if microseconds >= 1e6:
        return f"{microseconds / 1e6:.1f} s"
    if microseconds >= 1e4:
        return f"{microseconds / 1e3:.1f} ms"
    return f"{microseconds:,.{1 if microseconds < 100 else 0}f} µs"


def rate(microseconds: float) -> str:
    return f"{float(f'{1e6 / microseconds:.3g}'):,.{1 if microseconds > 1e5 else 0}f} /s"


def relative_speed(our_time: float, their_time: float) -> str:
    """Return the ratio with two significant digits."""
    ratio = float(f"{their_time / our_time:.2g}")
    return f"{ratio:,.0f}×" if ratio >= 10 else f"{ratio:#.2g}×"


def markdown(heads: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(line)} |" for line in (heads, ["---", *["---:"] * (len(heads) - 1)], *lines))


class Comparison(NamedTuple):
    """The cost of one operation, usually in microseconds, with ringcast and with an alternative."""

    title: str
    ours: float
    alternative: str
    theirs: float
    show: Callable[[float], str] = rate

    def cells(self) -> list[str]:
        return [self.title, self.show(self.ours), f"{self.alternative}: {self.show(self.theirs)}"]


async def compare(title: str, ours: Operation, alternative: str, theirs: Operation, pairs: int = 400) -> Comparison:
    """Time two operations alternately after a warm-up, and print and return their medians."""

    async def microseconds(operation: Operation) -> float:
        began = perf_counter()
        await operation()
        return (perf_counter() - began) * 1e6

    times = [(await microseconds(ours), await microseconds(theirs)) for _ in range(pairs + pairs // 20)]
    our_time, their_time = map(median, zip(*times[-pairs:], strict=True))
    result = Comparison(title, our_time, alternative, their_time, duration)
    print("", *result.cells(), f"{our_time / their_time:.2f} x the time", sep="  ", flush=True)
    return result


def comparison_table(comparisons: Iterable[Comparison]) -> str:
    lines = [[*one.cells(), relative_speed(one.ours, one.theirs)] for one in comparisons]
    return markdown(["Workload", "ringcast", "Compared with", "Relative speed"], lines)
