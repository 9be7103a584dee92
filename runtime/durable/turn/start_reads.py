"""Observes whether an actor's ``__init__`` or `on_start` uses its state, by whatever function or decorator.

While the actor starts, the key ``state`` of its ``__dict__`` is a subclass of `str`, which every lookup has to compare
with. A descriptor could tell the same, but it would stay in the class and slow down every later turn.
"""

from __future__ import annotations

import sys
from types import FrameType

from ....actors.actor import Actor


class StartReads(str):
    """The key of one starting actor's state.

    Attributes:
        has_any: Whether the application has used the state or a stored collection.
    """

    has_any = False

    @classmethod
    def watch(cls, actor: Actor) -> StartReads | None:
        """Begin to watch an actor that has its state; return None if its class has no code for its start."""
        kind = type(actor)
        if (kind.__init__ is Actor.__init__ and kind.on_start is Actor.on_start) or "state" not in vars(actor):
            return None
        key = cls("state")
        vars(actor)[key] = vars(actor).pop("state")
        return key

    def end(self, actor: Actor) -> bool:
        """Put the plain key back, and return `has_any`."""
        if self in vars(actor):
            vars(actor)["state"] = vars(actor).pop(self)
        return self.has_any

    def __eq__(self, other: object) -> bool:
        """Note a lookup, unless the runtime makes it."""
        frame = sys._getframe(1)  # pyright: ignore[reportPrivateUsage]
        while frame.f_back is not None and _module_of(frame).startswith("ringcast.actors."):  # such as a descriptor
            frame = frame.f_back
        is_equal = str.__eq__(self, other)
        self.has_any |= is_equal is True and not _module_of(frame).startswith("ringcast.runtime.")
        return is_equal

    __hash__ = str.__hash__


def _module_of(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))
