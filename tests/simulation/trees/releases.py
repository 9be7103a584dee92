"""Draws the declarations of a tree of up to three levels of supervisors, and the next release of one."""

from __future__ import annotations

import itertools
from dataclasses import replace
from random import Random

from ringcast import PERMANENT, TEMPORARY, TRANSIENT

from .model import LEAVES, ON_LOSS, SUPERVISORS, Line, Release


class Author:
    """Writes the releases of one program. A name that begins with "k" keeps its class in all of them.

    With `replaces_supervisors`, many inner supervisors get another class, and keep the names of their children.
    """

    def __init__(self, rng: Random, *, replaces_supervisors: bool = False) -> None:
        self._rng = rng
        self._replaces_supervisors = replaces_supervisors
        self._numbers = itertools.count()

    def word(self) -> str:
        return f"w{next(self._numbers)}"

    def leaf(self, parent_cls: str, name: str = "") -> Line:
        rng = self._rng
        restart = rng.choice((PERMANENT, PERMANENT, TRANSIENT, TEMPORARY)[: 3 if parent_cls in ON_LOSS else 4])
        name = name or f"{rng.choice('kn')}{next(self._numbers)}"
        return Line(name, rng.choice(LEAVES), self.word(), restart, has_time=rng.random() < 0.4)

    def first(self, cls: str) -> Release:
        release: Release = {}
        self._fill(release, "top", cls)
        return release

    def _fill(self, release: Release, path: str, cls: str) -> None:
        count = self._rng.randint(2, 3)
        branch = self._rng.randrange(count)
        release[path] = tuple(self._line(release, path, cls, is_branch=index == branch) for index in range(count))

    def _line(self, release: Release, path: str, parent_cls: str, *, is_branch: bool, name: str = "") -> Line:
        if not is_branch or parent_cls in ON_LOSS or path.count("/") == 2:
            return self.leaf(parent_cls, name)
        cls = self._rng.choice(SUPERVISORS + ON_LOSS * path.count("/"))
        line = Line(name or f"n{next(self._numbers)}", cls, self.word())
        self._fill(release, f"{path}/{line.name}", cls)
        return line

    def _other_class(self, cls: str) -> str:
        """Return another class of supervisor that may have the same children."""
        family = ON_LOSS if cls in ON_LOSS else SUPERVISORS
        return self._rng.choice([other for other in family if other != cls])

    def next(self, old: Release, cls: str, *, changes_supervisors: bool) -> Release:
        """Return a release that adds, drops, reorders and changes some children."""
        new: Release = {}

        def rewrite(path: str, cls: str) -> None:
            rng, lines = self._rng, list[Line]()
            for line in old[path]:
                change = rng.choice(("none", "none", "none", "word", "word", "policy", "class", "drop"))
                if change == "drop" and (line.cls in LEAVES or rng.random() < 0.5):
                    continue
                if change == "class" and line.name.startswith("n"):
                    other = self._line(new, path, cls, is_branch=rng.random() < 0.3, name=line.name)
                    if other.cls != line.cls:
                        lines.append(other)
                        continue
                if self._replaces_supervisors and line.cls not in LEAVES and rng.random() < 0.6:
                    line = replace(line, cls=self._other_class(line.cls))
                if change == "word" and (changes_supervisors or line.cls in LEAVES):
                    line = replace(line, word=self.word())
                if change == "policy" and line.cls in LEAVES and line.restart is not TEMPORARY:
                    line = replace(line, restart=TRANSIENT if line.restart is PERMANENT else PERMANENT)
                if line.cls not in LEAVES:
                    rewrite(f"{path}/{line.name}", line.cls)
                lines.append(line)
            if rng.random() < 0.4:
                lines.insert(rng.randint(0, len(lines)), self._line(new, path, cls, is_branch=rng.random() < 0.2))
            if rng.random() < 0.2:
                rng.shuffle(lines)
            new[path] = tuple(lines)

        rewrite("top", cls)
        return new
