"""Deals spawns to hosts in turn, by their weights. No I/O and no clock.

A host of weight *w* is due at the times ``(phase + n) / w``, and each spawn goes to the host that is due first. The
phases are random, so that nodes which each spawn a single actor do not all choose the same host.

References:
    Waldspurger, Weihl. "Stride Scheduling: Deterministic Proportional-Share Resource Management". 1995.
"""

import heapq
import random
from collections.abc import Mapping


class HostRotation:
    """The order in which some hosts get spawns. Among equal hosts, each gets one before any gets a second."""

    def __init__(self, weights: Mapping[str, int], rng: random.Random) -> None:
        """Begin at a random host. `weights` has a positive number for each of at least one host."""
        self.weights = weights
        self._due: list[tuple[float, str, float]] = []
        """A heap with each host's next time, its id, and its phase plus the spawns that it has got."""
        for host, weight in weights.items():
            phase = rng.random()
            heapq.heappush(self._due, (phase / weight, host, phase))

    def deal(self) -> str:
        """Return the host for the next spawn."""
        _, host, rounds = self._due[0]
        heapq.heapreplace(self._due, ((rounds + 1) / self.weights[host], host, rounds + 1))
        return host
