"""On the watcher's node: fires a watch, and delivers its notice.

An actor's watch stays in the table until its `on_terminated` begins. So a notice that still waits in a mailbox moves
with the watch, and is delivered again if it leaves the mailbox without a turn.
"""

import asyncio
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ....actors.ref import is_spawned
from ...transport import rpc

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...activation.messages.envelope import Envelope
    from ...activation.messages.mailbox import Mailbox
    from ...routing.node_calls import NodeCalls
    from ..supervision import Supervision
    from .watch_table import Watch, WatchTable

RETRY_DELAY = 0.5
"""Seconds until a notice is delivered again to a cell that has refused it."""


class NoticeDelivery:
    """Tells the watchers on one node that their targets have ended."""

    def __init__(self, host: Host, node_calls: NodeCalls, supervision: Supervision, table: WatchTable) -> None:
        self._host = host
        self._supervision = supervision
        self._table = table
        node_calls.serve(rpc.ENDED, self._on_ended)

    async def _on_ended(self, number: int, reason: str) -> None:
        """Fire the watch with this number, because the target's node says that the target has ended."""
        watch = self._table.by_number.get(number)
        if watch is None:
            return
        self.fire(watch, reason)
        if watch.has_keyed_watcher and watch.has_keyed_target:
            # Once this call returns, the target's node counts the notice as delivered. If it still waits in a mailbox
            # then, only the backups can save it from the loss of this node.
            await asyncio.sleep(0)  # an idle watcher takes it now, which leaves nothing to back up
            await self._supervision.watchers.registration.back_up(watch)

    def fire(self, watch: Watch, reason: str) -> None:
        """Tell a watcher that its target has ended, unless the watch has ended or fired already."""
        if not self._table.is_current(watch) or watch.end_reason is not None:
            return
        watch.end_reason = reason
        if watch.callback is not None:
            self._table.remove_fired(watch)
            watch.callback(reason)
        elif not watch.is_being_handed_over:  # otherwise the handover takes the reason along
            self.deliver(watch, reason)

    def fire_and_unregister(self, watch: Watch, reason: str) -> None:
        """Fire a watch for an end that the node with which it is registered knows nothing of, and so must be told."""
        if watch.target_node is not None:
            watch.former_hosts += (watch.target_node,)
        self.fire(watch, reason)

    def deliver(self, watch: Watch, reason: str) -> None:
        """Put a call of `on_terminated` into the watcher's mailbox, activating a keyed watcher if necessary."""
        assert watch.watcher is not None, "only actors get notices by mailbox"
        classes = self._host.classes
        type_name, key = watch.watcher
        actor_class = classes.named(type_name)
        cell = actor_class.cells.get(key)
        if cell is None:
            if is_spawned(key) or classes.owner_or_none(actor_class, key) != self._host.node_id:
                return  # the watcher has ended, or the next view triggers a handover
            cell = self._host.activate(actor_class, key)
        hook = actor_class.hooks["on_terminated"]

        async def on_terminated(actor: Any, ref: Any, _: str) -> None:
            due_reason = self._take_notice(cell, watch)
            if due_reason is not None:
                await hook.function(actor, ref, due_reason)  # type: ignore[misc]

        cell.run_hook(replace(hook, function=on_terminated), watch.ref, reason)

    def _take_notice(self, cell: Cell, watch: Watch) -> str | None:
        """Return the reason for the notice whose turn begins now, and record that it is delivered.

        Return None if the watch was cancelled or has begun to move while the notice waited in the mailbox.
        """
        if watch.is_being_handed_over or watch.number not in self._table.by_number:
            return None
        if watch.earlier_end_reasons:  # it is about an earlier actor of that name, and the watch continues
            reason = watch.earlier_end_reasons[0]
            watch.earlier_end_reasons = watch.earlier_end_reasons[1:]
            return reason
        if not watch.end_reason:
            return None
        self._table.remove_fired(watch)
        self._prevent_second_notice(cell, watch)
        return watch.end_reason

    def _prevent_second_notice(self, cell: Cell, watch: Watch) -> None:
        """Keep a finished watch from coming back: through a spawned watcher's row, or a keyed one's late handover."""
        assert watch.watcher is not None, "only actors get notices by mailbox"
        state = cell.spawn_state
        if state is None:
            self._supervision.ended_watches.add(watch.watcher, watch.target, [watch])
        elif state.watching is not None:
            state.watching.discard(watch.target)
            self._supervision.row_writer.write_soon(state)

    def deliver_again(self, cell: Mailbox, envelope: Envelope) -> bool:
        """Deliver a notice again that has left the mailbox without a turn. Return False if its watch has ended."""
        target = envelope.args[0]
        watch = self._table.find((cell.actor_class.name, cell.key), (target._type_name, target._key))
        if watch is None:
            return False
        reason = watch.earlier_end_reasons[0] if watch.earlier_end_reasons else watch.end_reason
        if reason is None:
            return False

        def deliver() -> None:
            if self._host.ended is None and self._table.is_current(watch) and not watch.is_being_handed_over:
                self.deliver(watch, reason)

        # The target's node counts the notice as acknowledged. So only the backups can save it if this node is lost.
        registration = self._supervision.watchers.registration
        self._host.background(registration.back_up(watch))
        # A cell that is still there has refused the notice, and would refuse it again now.
        was_refused = cell.key in cell.actor_class.cells
        self._host.loop.call_later(RETRY_DELAY if was_refused else 0.0, deliver)
        return True
