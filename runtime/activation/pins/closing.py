"""Moves the messages of an actor that finishes its steps on a leaving node to its next owner, in their order.

Such an actor takes no more messages. Its *closed pin* keeps its next owner from starting it, but lets that node collect
the messages, so that they are not lost if the leaving node is killed; see `holder`.

Senders switch to the next owner as soon as they hear of the leave. What they have sent before may still be on the
leaving node, and so arrives there later than what they have sent since. The next owner therefore reorders the mailbox.

If all hosts leave, the next owner's drain may end before the steps do. It then returns the waiting tells to the holder,
which handles them as the last node.

Rejected: an ordinary pin, under which a kill during the drain loses the waiting tells; and keeping the messages on
their senders, because in a deployment those stop next, and clients would need the same logic.
"""

from typing import TYPE_CHECKING

from ..messages.delivery import DeliveryAttempt, WorkflowReplyTarget
from ..messages.envelope import Envelope, TimerTick

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host


def forward_mailbox(cell: Cell) -> None:
    """On the leaving node: send the callers' messages in a retiring actor's mailbox to its next owner.

    The runtime's own messages stay until the activation ends, as in any move. The next owner gets them in other ways:
    for example, the sender repeats a `DeliveryAttempt`, and a call of `on_terminated` moves with its watch.
    """
    host = cell.host
    for envelope in cell.take_waiting():
        is_from_runtime = (
            isinstance(envelope, TimerTick)
            or isinstance(envelope.reply_to, (DeliveryAttempt, WorkflowReplyTarget))
            or host.supervision.is_notice(envelope)
        )
        if is_from_runtime:
            cell.put_back(envelope)
        else:
            host.redeliver(cell.actor_class, cell.key, envelope)


class ForwardedFirst:
    """On the next owner: puts forwarded messages at the head of the mailboxes that wait for closed pins.

    Each sender's forwarded messages are older than its direct ones, so this restores its order.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._forwarded: dict[Cell, set[Envelope]] = {}
        """The forwarded messages of each cell that is still waiting."""
        self._unsorted: dict[Cell, None] = {}
        """The cells that have got one during this iteration of the event loop."""

    def add(self, cell: Cell, envelope: Envelope) -> None:
        """Record a forwarded message that has just been queued. A whole batch of them shares one sorting."""
        self._forwarded.setdefault(cell, set()).add(envelope)
        if not self._unsorted:
            self._host.loop.call_soon(self._sort)
        self._unsorted[cell] = None

    def _sort(self) -> None:
        """Reorder the mailboxes that have got forwarded messages. Their actors need a later iteration to start."""
        cells = self._unsorted
        self._unsorted = {}
        for cell in cells:
            cell.move_to_head(self._forwarded[cell].__contains__)
        self.forget_started()

    def forget_started(self) -> None:
        """Drop the records of the cells that no longer wait for a closed pin, so that their messages can be freed."""
        self._forwarded = {
            cell: forwarded
            for cell, forwarded in self._forwarded.items()
            if cell in self._unsorted or self._host.pins.is_closed((cell.actor_class.name, cell.key))
        }
