"""Answers `Supervisor.child` while the supervisor takes no turns, because it waits for a child to stop or start.

That child may be looking up a sibling, which would be a deadlock. So the lookups of the supervisor's descendants are
answered at once. Any other lookup is too, if the messages that it overtakes cannot be meant to change its answer.
"""

import contextlib
from collections.abc import Generator
from typing import TYPE_CHECKING

from ....actors.ref import ActorRef, is_spawned, spawned_path
from ...activation.messages.envelope import Envelope, key_of
from ...activation.messages.mailbox import uncharge
from ...activation.turns import side_runner

if TYPE_CHECKING:
    from ...activation.cell import Cell

_LOOKUP = "child"
"""The name of the method `Supervisor.child`."""


class ChildLookups:
    """The supervisors of one node that wait for children, and meanwhile answer lookups beside their blocked turn."""

    def __init__(self) -> None:
        self._awaited: dict[Cell, list[ActorRef | None]] = {}
        """What each supervisor waits for: single children, or None for all of them."""

    @contextlib.contextmanager
    def while_waiting(self, supervisor: Cell, child: ActorRef | None) -> Generator[None]:
        """Answer a supervisor's lookups while it waits for one child, or with None for all, because it stops."""
        awaited = self._awaited.setdefault(supervisor, [])
        awaited.append(child)
        try:
            if supervisor.actor_class.supervises:
                self._answer_queued(supervisor)
            yield
        finally:
            awaited.remove(child)
            if not awaited:
                del self._awaited[supervisor]

    def _answer_queued(self, supervisor: Cell) -> None:
        """Take the lookups that may skip the queue out of the mailbox, and run them."""
        lookups = [envelope for envelope in supervisor.queue or () if envelope.message.name == _LOOKUP]
        for envelope in lookups:
            if self._may_skip_queue(supervisor, envelope) and supervisor.withdraw(key_of(envelope)) is not None:
                # Release what it has taken of its sender's and the mailbox's room, and run it beside the blocked turn.
                uncharge(envelope)
                supervisor.use_freed_room()
                side_runner.start(supervisor, envelope)

    def answer(self, cell: Cell, envelope: Envelope) -> bool:
        """Run a call that has just arrived if it is a lookup that may skip the queue, and return whether it was."""
        if cell not in self._awaited or not self._may_skip_queue(cell, envelope):
            return False
        side_runner.start(cell, envelope)
        return True

    def _may_skip_queue(self, supervisor: Cell, envelope: Envelope) -> bool:
        """Return whether a message is a call of `Supervisor.child` that a waiting supervisor answers at once."""
        has_caller = envelope.reply_to is not None
        if envelope.message.name != _LOOKUP or not has_caller or supervisor.children is None:
            return False
        # A subclass may have replaced the method with one that needs its own turn.
        is_read_only = supervisor.actor_class.supervises and envelope.message.options.read_only
        # No turn may start unless the actor exists, cannot have been replaced, and its node holds its lease.
        if not (is_read_only and supervisor.is_sound and supervisor.host.gate.is_open):
            return False
        if _is_from_descendant(supervisor, envelope):
            return True

        name = envelope.args[0] if envelope.args else (envelope.kwargs or {}).get("name")
        child = supervisor.children.by_name.get(name) if isinstance(name, str) else None
        awaited = self._awaited[supervisor]
        if child is None or child in awaited:
            return False  # the answer may be another once the wait is over
        is_stopping = None in awaited
        overtakes_nothing = not supervisor.queue or supervisor.queue[0] is envelope
        return is_stopping or overtakes_nothing


def _is_from_descendant(supervisor: Cell, envelope: Envelope) -> bool:
    """Return whether one of the actors that wait for this call, directly or not, is below the supervisor."""
    prefix = f"{spawned_path(supervisor.me)}/"
    caller_keys = (key for _, key, _, _ in envelope.chain or ())
    return any(is_spawned(key) and key[1].startswith(prefix) for key in caller_keys)
