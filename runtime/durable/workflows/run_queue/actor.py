"""The built-in actor that gives a queue a row and one owner."""

from typing import Any

from .....actors.durable import DurableActor
from .....discovery.partitions.groups import RUN_QUEUE_GROUP


class RunQueue(DurableActor[dict[str, Any]], name=RUN_QUEUE_GROUP):
    """Its key is a `QueueName`, and its state has the fields of a `QueueSummary`.

    It has no handlers, so nobody can call it. A `QueueKeeper` does the work.
    """

    @property
    def __holds_data__(self) -> bool:
        """Whether it has runs to look after or a pause to report, and so must stay in memory."""
        return bool(self.state.get("queued") or self.state.get("running") or self.state.get("is_paused"))
