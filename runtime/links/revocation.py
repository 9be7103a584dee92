"""The review: who has lost a right loses it for what is under way, too.

`Node(authorize=…)` is asked when a call comes. Streams, and calls that wait, may go on for long after that, and there
is no other way to shut out one client before its credential ends. So the hook is asked again, about once in a second
for all that is under way from outside, and what it refuses by then is ended.

A gateway reviews the calls of its clients, and an owner those that other nodes have sent it. Either may be the only one
with a hook. The hook is the application's, and there may be thousands of streams: the review takes `SHARE` of the
loop's time at most, and comes around less often if that is too little.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from time import monotonic
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, NotAllowed

from ...security.identity import NODE, Identity
from ..activation.envelope import Envelope, Sink
from ..activation.idempotency import Remembered
from ..activation.outcomes import cancel_call
from .link import Link
from .sealed_calls import SealedReplies

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from .authorization import Guard

PAUSE = 1.0
"""Seconds between two rounds."""
SLICE = 0.001
"""Seconds that a round may take of the loop at once."""
SHARE = 0.02
"""The part of the loop's time that a round may take."""


class Review:
    """Goes around while anything is under way."""

    def __init__(self, host: Host, look: Callable[[], Iterator[bool]]) -> None:
        """Belong to a node.

        Args:
            host: Runs the review beside the turns.
            look: Begins a round: looks at one thing after another, and says of each whether it is under way.
        """
        self._host = host
        self._look = look
        self._task: asyncio.Task[None] | None = None

    def begin(self) -> None:
        """See that it goes around: there is something new."""
        if self._task is None:
            self._task = self._host.background(self._go_around())

    async def _go_around(self) -> None:
        is_needed = True
        try:
            while is_needed:
                await asyncio.sleep(PAUSE)
                is_needed, begun = False, monotonic()
                for is_under_way in self._look():
                    is_needed |= is_under_way
                    if (took := monotonic() - begun) > SLICE:
                        await asyncio.sleep(took / SHARE)
                        begun = monotonic()
        finally:
            self._task = None


def refusal(guard: Guard, caller: Identity, class_name: str, key: Any, method: str) -> NotAllowed | None:
    """Return what ends a call that was allowed when it came; None if it still is."""
    try:
        guard.check(caller, class_name, key, method)
    except NotAllowed as error:
        guard.refused += 1
        ended = NotAllowed(f"{error}; it was under way, and has been ended")
        ended.certainty = MAYBE_EXECUTED
        return ended
    return None


def look_at_calls_of_nodes(host: Host, guard: Guard, cluster: str) -> Iterator[bool]:
    """Ask again about what other nodes have sent to the actors here, also for clients; see `Review`."""
    for cell in host.cells():
        for envelope in _envelopes(cell):
            sink = envelope[3]
            for asker, number in sink.waiting() if isinstance(sink, Remembered) else [(sink, envelope[4])]:
                caller = None if asker is None else _caller(asker, cluster)
                if asker is None or caller is None:
                    yield False
                    continue
                error = refusal(guard, caller, cell.kind.name, cell.key, envelope[0].name)
                if error is not None and cell.holds(envelope):
                    asker.fail(number, error)
                    withdraw(cell, asker, number)
                yield True
        yield False


def _envelopes(cell: Cell) -> list[Envelope]:
    """Return what waits and runs in an activation."""
    if cell.task is None and not cell.queue and not cell.side:
        return []  # most have nothing to do
    running = [] if cell.current is None else [cell.current]
    return [*running, *(envelope for envelope, *_ in (cell.side or {}).values()), *(cell.queue or ())]


def _caller(asker: Sink, cluster: str) -> Identity | None:
    """Return whom a call of another node is for; None for one of this node, or of one of its own clients."""
    link: object = asker.inner if isinstance(asker, SealedReplies) else asker
    if not isinstance(link, Link):
        return None
    return (
        asker.caller if isinstance(asker, SealedReplies) else link.identity or Identity(NODE, cluster, link.peer, b"")
    )


def withdraw(cell: Cell, asker: Sink, number: int) -> None:
    """Take a call out of an activation, or cancel it if it runs and can be.

    One with an idempotency key runs to its end, for its reply is remembered; and while it waits others may wait for it.
    """
    for envelope in _envelopes(cell):
        sink = envelope[3]
        if isinstance(sink, Remembered) and (asker, number) in sink.waiting():
            sink.dismiss(asker, number)
            if not sink.waiting() and any(envelope is one for one in cell.queue or ()):
                sink.forget()
                cancel_call(cell, sink, envelope[4], expired=False)
            return
    cancel_call(cell, asker, number, expired=False)
