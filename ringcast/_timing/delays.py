"""The pauses between attempts at something that keeps failing."""

from collections.abc import Iterator
from random import Random


def delays(first: float, limit: float, rng: Random | None = None) -> Iterator[float]:
    """Yield pauses in seconds, without end: `first`, then twice the one before, up to `limit`.

    With `rng`, each is scaled by 0.5 to 1.5, so that callers who failed together do not return together.
    """
    pause = min(first, limit)
    while True:
        yield pause if rng is None else pause * rng.uniform(0.5, 1.5)
        pause = min(pause * 2, limit)
