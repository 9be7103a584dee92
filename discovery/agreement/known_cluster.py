"""Keeps a former member from founding a second cluster beside the one that it knows. No I/O.

A node that starts takes silence to mean that there is no cluster. A former member must not: with a loose cable, it
hears that it was removed, and then nothing more. It may found a generation only once more than half of that cluster's
voters have shown that they are out of it, by refusing a connection or by looking for a generation themselves. Exactly
half is not enough, because the other half can continue with a proof of death.

This is kept in memory only. On disk, it could make all nodes wait for each other after a restart. A data_dir
remembers only the cluster's size; see `Founding`.

References:
    docs/internals/agreement.md, "Joining and merging".
"""

from collections.abc import Iterable


class KnownCluster:
    """The voters, by address, of a cluster that may be serving without this node."""

    def __init__(self, voters: Iterable[str]) -> None:
        self._voters = frozenset(voters)
        self._stopped: set[str] = set()

    @property
    def may_be_serving(self) -> bool:
        """Whether enough voters may be left for the cluster to serve."""
        return bool(self._voters) and 2 * len(self._stopped) <= len(self._voters)

    @property
    def remaining_voters(self) -> list[str]:
        """The voters that are not known to have stopped."""
        return sorted(self._voters - self._stopped)

    def on_stopped(self, addresses: Iterable[str]) -> None:
        """Record that none of the cluster's voters runs at these addresses."""
        self._stopped |= self._voters.intersection(addresses)

    def on_running(self, addresses: Iterable[str]) -> None:
        """Record that a node at these addresses is in a generation. It may have restarted with its vote."""
        self._stopped.difference_update(addresses)
