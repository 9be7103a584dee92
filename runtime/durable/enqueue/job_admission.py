"""`JobAdmission`: brings the messages that enqueue jobs straight to their nodes, past the outbox; see `jobs.short`.

A message stays in the store until its job is saved. Then one write deletes it, or moves it into the outbox if the node
has not taken it. Nobody waits for that, so a slow node delays only its own jobs.

One request at a time is under way for each function and node. The other messages for that node wait in the store.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringcast.errors import RingcastError

from ....actors.job_target import KEYED_PREFIX, is_job_class
from ...stores.enqueued_items import after_class, creates_job
from ...transport import rpc
from ..workflows.history.attempts import JOB_STEP

if TYPE_CHECKING:
    from collections.abc import Callable

    from ...activation.placement.hosted_classes import HostedClass
    from ..outbox.message import OutboxMessage, TargetName
    from ..outbox.relay import OutboxRelay
    from ..short_path import ShortJobHosts
    from .outbox import EnqueuedOutbox, OutboxWindow
    from .row import EnqueuedRow


class JobAdmission:
    """The requests of the node that owns the enqueued messages.

    Attributes:
        keys: Those of the messages that are under way. Nothing else may take or drop them.
        class_ends: The `after_class` of each class whose messages have gone this way.
        on_room: Called when a request has ended.
    """

    def __init__(self, row: EnqueuedRow, relay: OutboxRelay, hosts: ShortJobHosts) -> None:
        self.keys: set[str] = set()
        self.class_ends: set[str] = set()
        self.on_room: Callable[[], None] = lambda: None
        self._row = row
        self._host = row.host
        self._relay = relay
        self._hosts = hosts
        self._targets: set[TargetName] = set()
        """The jobs of the messages that are under way or collected. Their later messages must wait."""
        self._busy_nodes: dict[HostedClass, set[str]] = {}
        self._collected: dict[tuple[HostedClass, str], dict[str, OutboxMessage]] = {}
        """The messages of the present page by their keys, for each class and node."""

    def _class_of(self, message: OutboxMessage) -> HostedClass | None:
        """Return the class of a message's target, if the message looks as if it enqueued a job."""
        stored_name, id, _ = message.target
        if message.method != JOB_STEP or type(id) is not str:
            return None
        if not (id.startswith(KEYED_PREFIX) or creates_job(message.id, id)):
            return None  # Only a receipt could tell its repetition from another message to that key.
        actor_class = self._host.classes.named(self._relay.target_classes.wire_name(stored_name))
        return None if actor_class.is_here and not is_job_class(actor_class.actor.cls) else actor_class

    def is_class_busy(self, message: OutboxMessage) -> bool:
        """Return whether all nodes of a message's class have a request, so that the whole class must wait."""
        actor_class = self._class_of(message) if self._busy_nodes else None
        if actor_class is None or actor_class not in self._busy_nodes:
            return False
        return self._busy_nodes[actor_class].issuperset(self._host.classes.hosts(actor_class))

    def collects(self, key: str, message: OutboxMessage, window: OutboxWindow) -> bool:
        """Return False if a message is for the outbox. Otherwise keep it for `send`, or leave it for a later sweep."""
        target = message.target_name
        if target in self._targets:
            return True
        actor_class = self._class_of(message)
        if actor_class is None:
            return False
        node = self._host.classes.owner_or_none(actor_class, message.target[1])
        has_earlier_message = target in window.channels or window.size_of_channel(target)[0] > 0
        if node is None or not self._hosts.includes(node) or has_earlier_message:
            return False
        if node not in self._busy_nodes.get(actor_class, ()):
            self._collected.setdefault((actor_class, node), {})[key] = message
            self._targets.add(target)
            self.class_ends.add(after_class(key))
        return True

    def send(self, outbox: EnqueuedOutbox | None) -> bool:
        """Send the collected messages, which were read while `outbox` was usable. Return whether there were any.

        Without an outbox they are forgotten, and must be read again.
        """
        collected = self._collected
        self._collected = {}
        for (actor_class, node), messages in collected.items():
            if outbox is None:
                self._targets.difference_update(message.target_name for message in messages.values())
            else:
                self.keys.update(messages)
                self._busy_nodes.setdefault(actor_class, set()).add(node)
                self._host.background(self._admit(outbox, actor_class, node, messages))
        return bool(collected)

    async def _admit(
        self, outbox: EnqueuedOutbox, actor_class: HostedClass, node: str, messages: dict[str, OutboxMessage]
    ) -> None:
        name = actor_class.name
        parts = [
            [key, message.target[1], message.packed, *([message.trace] if message.trace else ())]
            for key, message in messages.items()
        ]
        try:
            blob = None if node == self._host.node_id else self._host.classes.blob(name)
            saved = set(await self._row.store.call(node, rpc.ADMIT_JOBS(name, blob, parts)))
        except RingcastError:
            saved = set[str]()  # The actors recognise the jobs that were saved all the same.
        self._relay.delivered += len(saved)

        async with self._row.changing:
            try:
                # If this fails, the messages stay. The next sweep offers them again, and reports a failing store.
                others = [message for key, message in messages.items() if key not in saved]
                why_not_saved = await outbox.write(tuple((key, None) for key in messages), others)
            finally:
                self.keys.difference_update(messages)
                self._targets.difference_update(message.target_name for message in messages.values())
                self._busy_nodes[actor_class].remove(node)
                if not self._busy_nodes[actor_class]:
                    del self._busy_nodes[actor_class]
        if why_not_saved is None:
            self.on_room()
