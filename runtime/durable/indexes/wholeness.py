"""Decides when an index is whole, so that it may answer. No I/O.

Each member announces a *token* for each index of the classes that it hosts, and one for each such class's whole set.
A token is *steady* in a view if every host of the class announces it. Then nobody else can claim a row.

An index becomes *whole* by a build, a walk over all rows that repairs those which are not kept (see `stamps`), and
during which the set's token is steady. It stays whole while its own token is steady. So a release that adds one index
does not disturb the others. A node that has missed a view knows nothing of it, and starts over.

A node that knows an index to be whole can tell another, if that has seen it steady from the teller's view on. Nothing
of this is stored: after a stop of all nodes, any code may have run, and the rows are checked again.
"""

from collections.abc import Collection, Mapping


class Wholeness:
    """What one node knows of the indexes of one class.

    Attributes:
        whole: The tokens that are whole.
        since: For each steady token, the first view of the unbroken run in which it has been steady.
        lacking: For each other token, the hosts that do not announce it.
    """

    def __init__(self, of_set: str, of_indexes: Collection[str]) -> None:
        self.generation = ""
        self.view = 0
        self.whole: set[str] = set()
        self.since: dict[str, int] = {}
        self.lacking: dict[str, list[str]] = {}
        self._of_set = of_set
        self._tokens = (of_set, *of_indexes)

    def install(self, generation: str, view: int, hosts: Mapping[str, Collection[str]]) -> None:
        """Follow a view, given the tokens of each member that may own the class's actors."""
        if generation != self.generation or view not in (self.view, self.view + 1):
            self.since = {}
            self.whole = set()
        self.generation = generation
        self.view = view
        self.lacking = {token: [host for host in hosts if token not in hosts[host]] for token in self._tokens}
        self.since = {token: self.since.get(token, view) for token in self._tokens if view and not self.lacking[token]}
        self.whole &= self.since.keys()

    @property
    def is_complete(self) -> bool:
        """Whether there is nothing to build or to learn."""
        return self.since.keys() == self.whole

    @property
    def run(self) -> tuple[str, int] | None:
        """Names the views since which a build may go on; None if none may."""
        return (self.generation, self.since[self._of_set]) if self._of_set in self.since else None

    def built(self, run: tuple[str, int]) -> None:
        """Note the end of a build that began in `run`."""
        if run == self.run:
            self.whole = set(self._tokens)

    def told(self, generation: str, view: int, whole: Collection[str]) -> None:
        """Learn which tokens another node has known to be whole in a view."""
        if generation == self.generation:
            self.whole |= {
                token for token, since in self.since.items() if token in whole and since <= view <= self.view
            }
