"""Cuts work on many items into slices, so that the event loop serves calls between them.

`SlicedWork` is a generator that yields the estimated cost of each item after handling it. A slice ends when the costs
reach a budget. Estimates are used instead of a clock because they include the work that an item leaves to later
callbacks, and because simulations stay deterministic.

The generator must iterate over a snapshot, and check each item again when it gets to it.

Work that runs users' code has no estimate, and goes through `bursts`. Rejected: letting a slice grow without a limit on
an overloaded loop, as that of a report does. Concurrent pieces of work count as each other's other work, and would
grow for ever.
"""

import asyncio
from collections.abc import Generator, Iterator
from typing import Final

from ringcast._timing.clock import monotonic

SlicedWork = Generator[int]

BUDGET: Final = 1500
"""The cost of the longest slice. One unit is roughly a microsecond."""
SHORT: Final = 250
"""The cost of a slice on a loop that has little else to do. A call that arrives waits for about two slices."""
CHECK: Final = 2
"""The cost of inspecting an item."""
UPDATE: Final = 8
"""The cost of changing or removing an item."""
TASK: Final = 50
"""The cost of an item that starts or wakes a task."""
TASKS_PER_SLICE: Final = BUDGET // TASK


def run_slice(work: SlicedWork, budget: int = BUDGET) -> bool:
    """Run one slice of some work; return whether that has finished."""
    spent = 0
    for cost in work:
        spent += cost
        if spent >= budget:
            return False
    return True


async def run_to_end(work: SlicedWork) -> None:
    """Run some work, one slice per loop iteration.

    A slice grows to half the time of the loop's other work, so that a busy loop does not starve it.
    """
    budget = SHORT
    while not run_slice(work, budget):
        paused = monotonic()
        await asyncio.sleep(0)
        budget = min(max(SHORT, int((monotonic() - paused) * 1e6 / 2)), BUDGET)


def consume[T](snapshot: list[T]) -> Iterator[T]:
    """Yield a list's items in order while emptying it, so that they are not all freed in the work's last slice."""
    snapshot.reverse()
    while snapshot:
        yield snapshot.pop()
