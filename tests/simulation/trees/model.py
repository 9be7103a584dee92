"""The manual's rules for a tree, without nodes or time: which actors run, with what, and with what memory."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from ringcast import PERMANENT, TEMPORARY, Restart

LEAVES = ("Leaf", "OtherLeaf")
ON_LOSS = ("AllOnLoss", "RestOnLoss")
"""The supervisors with ``restart_on_loss``. They have only leaves, none of them temporary."""
SUPERVISORS = ("One", "All", "Rest")


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a ``children()``. With `has_time`, the child's settings also hold the time of day."""

    name: str
    cls: str
    word: str
    restart: Restart = PERMANENT
    has_time: bool = False


Release = dict[str, tuple[Line, ...]]
"""What the code declares, by the supervisor's path."""


@dataclass(slots=True, eq=False)
class Kid:
    """An actor that should run.

    Attributes:
        has_memory: Whether it is still the activation that was seen at the last check.
        has_moved: Whether it has lost its node since then.
        is_watched: Whether it has been watched since it was created.
        next_word: The word of its next start, if that is another.
        words: The words with which it has run on its present node.
        lines: What it has declared at its last start.
        removed: The names of declared children that were stopped.
        settled: The declarations that have had their run, or were replaced, since its last restart.
    """

    path: str
    cls: str
    word: str
    restart: Restart
    is_declared: bool
    has_memory: bool = False
    has_moved: bool = False
    is_watched: bool = False
    kids: list[Kid] = field(default_factory=list["Kid"])
    next_word: str = ""
    words: set[str] = field(default_factory=set[str])
    lines: tuple[Line, ...] = ()
    removed: set[str] = field(default_factory=set[str])
    settled: set[tuple[str, str, Restart]] = field(default_factory=set[tuple[str, str, Restart]])

    @property
    def name(self) -> str:
        return self.path.rpartition("/")[2]

    def walk(self) -> Iterator[Kid]:
        yield self
        for kid in self.kids:
            yield from kid.walk()


class Tree:
    """A tree, and what each event does to it.

    Attributes:
        top: The supervisor under the root.
        notices: The paths of the watched actors that have ended since the last check.
        release_at: Gives the release of the node on which the supervisor of a path runs.
        word_at: Gives the word with which an actor runs, for the one case in which the manual allows two.
        has_restarted: Tells whether an actor has restarted, for the one case in which the manual leaves that open.
    """

    def __init__(
        self,
        cls: str,
        release_at: Callable[[str], Release],
        word_at: Callable[[str], str],
        has_restarted: Callable[[str], bool],
    ) -> None:
        self.top = Kid("top", cls, "", PERMANENT, False)
        self.notices: list[str] = []
        self.release_at, self.word_at = release_at, word_at
        self.has_restarted = has_restarted
        self._outdated: list[Kid] = []

    def find(self, path: str) -> Kid:
        return next(kid for kid in self.top.walk() if kid.path == path)

    def parent_of(self, kid: Kid) -> Kid:
        return self.find(kid.path.rpartition("/")[0])

    # ---- events ----------------------------------------------------------------------------------

    def begin(self) -> None:
        self._declare(self.top)

    def goes_down(self, path: str, *, has_failed: bool) -> None:
        kid = self.find(path)
        if kid is self.top:
            self._restart(kid)
        elif kid.restart is PERMANENT or (has_failed and kid.restart is not TEMPORARY):
            self._restart_group(kid)
        else:
            parent = self.parent_of(kid)
            parent.settled |= {_mark(line) for line in parent.lines if line.name == kid.name}
            self.end(kid)

    def stop(self, path: str) -> None:
        kid = self.find(path)
        parent = self.parent_of(kid)
        parent.removed |= {line.name for line in parent.lines} & {kid.name}
        self.end(kid)

    def add(self, path: str, line: Line) -> None:
        parent = self.find(path)
        parent.removed.discard(line.name)
        parent.settled |= {_mark(other) for other in parent.lines if other.name == line.name}
        parent.kids.append(Kid(f"{path}/{line.name}", line.cls, line.word, line.restart, False))

    def lose(self, paths: set[str]) -> None:
        """These actors have lost their node."""
        for kid in list(self.top.walk()):
            if kid.path in paths and kid.restart is TEMPORARY:
                self.end(kid)
            elif kid.path in paths:
                kid.has_memory, kid.has_moved, kid.words = False, True, set()
                kid.word, kid.next_word = kid.next_word or kid.word, ""
        self._move(self.top)
        while self._outdated:
            kid = self._outdated.pop(0)
            if self.parent_of(kid).cls in ON_LOSS:
                self._restart_group(kid)
            else:
                self._restart(kid, keeps_settled=True)

    def end(self, kid: Kid) -> None:
        self.parent_of(kid).kids.remove(kid)
        self.notices += [one.path for one in kid.walk() if one.is_watched]

    # ---- rules -----------------------------------------------------------------------------------

    def _move(self, kid: Kid) -> None:
        if kid.has_moved and kid.cls not in LEAVES:
            moved = [below for below in kid.kids if below.has_moved]
            self._declare(kid)
            # A lost child that is no longer declared restarts its siblings only if it gets a node before it is stopped.
            if kid.cls in ON_LOSS and any(below not in kid.kids for below in moved):
                for below in kid.kids:
                    if below.has_memory and self.has_restarted(below.path):
                        self._restart_group(below)
        for below in list(kid.kids):
            self._move(below)
            if below.has_moved and kid.cls in ON_LOSS:
                self._restart_group(below)

    def _restart_group(self, kid: Kid) -> None:
        parent = self.parent_of(kid)
        index = parent.kids.index(kid)
        group = {"One": [kid], "All": parent.kids[:], "Rest": parent.kids[index:]}[parent.cls.removesuffix("OnLoss")]
        for one in group:
            self.end(one) if one.restart is TEMPORARY else self._restart(one)

    def _restart(self, kid: Kid, *, keeps_settled: bool = False) -> None:
        kid.words |= {kid.word} if kid.has_memory else set()
        kid.has_memory, kid.word, kid.next_word = False, kid.next_word or kid.word, ""
        if kid.cls in LEAVES:
            return
        if not keeps_settled:
            kid.settled.clear()
        for below in list(kid.kids):
            self.end(below) if below.restart is TEMPORARY else self._restart(below)
        self._declare(kid)

    def _redeclare(self, kid: Kid, word: str) -> None:
        kid.next_word = ""
        if kid.has_memory and kid.word != word:
            kid.words.add(kid.word)
            if len(kid.words | {word}) > 2 and self.word_at(kid.path) == kid.word:  # a third value may wait
                kid.next_word = word
                return
            self._outdated.append(kid)
        kid.word = word

    def _declare(self, parent: Kid) -> None:
        parent.lines = self.release_at(parent.path).get(parent.path, ())
        declared: list[Kid] = []
        new: list[Kid] = []
        for line in parent.lines:
            kid = next((kid for kid in parent.kids if (kid.name, kid.cls) == (line.name, line.cls)), None)
            if line.name in parent.removed or (_mark(line) in parent.settled and not (kid and kid.is_declared)):
                continue
            if kid is None:
                new.append(kid := Kid(f"{parent.path}/{line.name}", line.cls, line.word, line.restart, True))
            elif line.restart is not TEMPORARY:
                self._redeclare(kid, line.word)
            kid.is_declared, kid.restart = True, line.restart
            parent.settled |= {_mark(line)} if line.restart is TEMPORARY else set()
            declared.append(kid)
        for kid in [kid for kid in parent.kids if kid.is_declared and kid not in declared]:
            self.end(kid)
        parent.kids = declared + [kid for kid in parent.kids if kid not in declared]
        for kid in new:
            if kid.cls not in LEAVES:
                self._declare(kid)


def _mark(line: Line) -> tuple[str, str, Restart]:
    return line.name, line.cls, line.restart
