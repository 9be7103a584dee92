"""Answers `Supervisor.child` while the supervisor takes no turns, because it waits for a child to stop or start.

That child may be looking up a sibling, so the calls of the supervisor's descendants are answered at once. Any other
call is, too, if the messages that it overtakes cannot be meant to change its answer.
"""

from __future__ import annotations

import contextlib
from collections.abc import Generator
from typing import TYPE_CHECKING

from ....actors.ref import ActorRef, is_spawned, spawned_path
from ...activation.messages.envelope import Envelope, key_of
from ...activation.messages.mailbox import uncharge
from ...activation.turns import side_runner

if TYPE_CHECKING:
    from ...activation.cell import Cell


class ChildLookups:
    """The supervisors of one node that wait for children."""

    def __init__(self) -> None:
        """Start with none."""
        self._waiting: dict[Cell, list[ActorRef | None]] = {}

    @contextlib.contextmanager
    def while_waiting(self, cell: Cell, child: ActorRef | None) -> Generator[None]:
        """Answer an actor's lookups while it waits for one child, or with None for all, because it stops."""
        awaited = self._waiting.setdefault(cell, [])
        awaited.append(child)
        try:
            queued = cell.queue if cell.kind.supervises else None
            for envelope in [one for one in queued or () if one.message.name == "child"]:
                if self._is_due(cell, envelope) and cell.withdraw(key_of(envelope)) is not None:
                    uncharge(envelope)
                    cell.use_freed_room()
                    side_runner.start(cell, envelope)
            yield
        finally:
            awaited.remove(child)
            if not awaited:
                del self._waiting[cell]

    def answer(self, cell: Cell, envelope: Envelope) -> bool:
        """Run a call that has just arrived if it is such a lookup, and return whether it was."""
        if cell not in self._waiting or not self._is_due(cell, envelope):
            return False
        side_runner.start(cell, envelope)
        return True

    def _is_due(self, cell: Cell, envelope: Envelope) -> bool:
        if envelope.message.name != "child" or envelope.sink is None or cell.children is None:
            return False
        is_reader = cell.kind.supervises and envelope.message.options.read_only
        if not (is_reader and cell.is_sound and cell.host.gate.is_open):
            return False
        below = f"{spawned_path(cell.me)}/"
        if any(is_spawned(key) and key[1].startswith(below) for _, key, _, _ in envelope.chain or ()):
            return True
        awaited, name = self._waiting[cell], envelope.args[0] if envelope.args else (envelope.kwargs or {}).get("name")
        found = cell.children.by_name.get(name) if isinstance(name, str) else None
        is_first = not cell.queue or cell.queue[0] is envelope
        return found is not None and found not in awaited and (None in awaited or is_first)
