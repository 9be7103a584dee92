"""The built-in actor that sends on behalf of the application."""

from ....actors.durable import DurableActor
from ....discovery.partitions.groups import ENQUEUE_GROUP


class Enqueuer(DurableActor[int], name=ENQUEUE_GROUP):
    """Has no handlers and no state. It exists so that enqueued messages have a row, one owner, and an outbox."""
