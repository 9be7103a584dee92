"""Finds the `QueueListener` behind a queue of log records. Only its thread knows of it, under a private name."""

import threading
from logging.handlers import QueueListener


def listeners_of(queue: object) -> list[QueueListener]:
    """Return the running listeners of this process that read a queue."""
    owners = [getattr(getattr(thread, "_target", None), "__self__", None) for thread in threading.enumerate()]
    return [owner for owner in owners if isinstance(owner, QueueListener) and owner.queue is queue]
