"""A linearizability checker for histories of calls.

In a linearizable history each call takes effect at one instant between its start and its end. A call with an unknown
outcome may take effect at any time after its start, or never. The search tries the orders that these times allow, and
skips states that it has visited.

The cost is exponential in the number of overlapping calls, so keep histories short or callers few.

References:
    Wing, Gong. "Testing and verifying concurrent objects". 1993.
    Lowe. "Testing for linearizability". 2017.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Any

UNKNOWN = object()
"""The answer of a call whose outcome is not known."""

Step = Callable[[Any, str, Sequence[Any]], tuple[Hashable, Any]]
"""A sequential model: ``step(state, method, arguments)`` returns the new state and the call's result."""

SEARCHED_MAX = 1_000_000


class TooLarge(Exception):
    """A history has too many possible orders to search."""


@dataclass(frozen=True, slots=True)
class Operation:
    """One call in a history.

    Attributes:
        begun: The start time, in seconds.
        ended: The end time, or `math.inf` if the outcome is unknown.
        method: The method's name.
        arguments: The method's arguments.
        answer: The result, or `UNKNOWN`.
    """

    begun: float
    ended: float
    method: str
    arguments: tuple[Any, ...] = ()
    answer: Any = UNKNOWN


def register(state: Hashable, method: str, arguments: Sequence[Any]) -> tuple[Hashable, Any]:
    """Apply ``read()``, ``write(value)`` or ``swap(old, new)`` to a register; see `Step`."""
    match method:
        case "read":
            return state, state
        case "write":
            return arguments[0], None
        case "swap":
            return (arguments[1], True) if state == arguments[0] else (state, False)
        case _:
            raise ValueError(f"a register has no {method}")


def is_linearizable(history: Sequence[Operation], step: Step = register, state: Hashable = None) -> bool:
    """Return whether some sequential order of the calls produces all their results.

    Args:
        history: The calls, in any order.
        step: The sequential model.
        state: The initial state.

    Raises:
        TooLarge: If the search visits more than `SEARCHED_MAX` states.
    """
    calls = sorted(history, key=lambda call: (call.begun, call.ended))
    wanted = sum(1 << number for number, call in enumerate(calls) if call.ended < math.inf)
    seen: set[tuple[int, Hashable]] = set()
    stack: list[tuple[int, Hashable]] = [(0, state)]
    while stack:
        done, state = stack.pop()
        if done & wanted == wanted:
            return True
        if (done, state) in seen:
            continue
        seen.add((done, state))
        if len(seen) > SEARCHED_MAX:
            raise TooLarge(f"{len(calls)} calls overlap too much")
        # The remaining call that ends first must precede every call that starts after that end.
        end = math.inf
        for number, call in enumerate(calls):
            if call.begun > end:
                break
            if done >> number & 1:
                continue
            end = min(end, call.ended)
            after, answer = step(state, call.method, call.arguments)
            if call.answer is UNKNOWN or call.answer == answer:
                stack.append((done | 1 << number, after))
    return False
