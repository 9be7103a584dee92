"""The thread of a `QueueListener` tells which queue it reads."""

import logging
import queue
from logging.handlers import QueueListener

from ringcast.interpreter.queue_listeners import listeners_of


def test_a_listener_is_found_while_it_runs() -> None:
    records = queue.Queue[logging.LogRecord]()
    listener = QueueListener(records)
    listener.start()
    try:
        assert listeners_of(records) == [listener]
        assert listeners_of(queue.Queue[logging.LogRecord]()) == []
    finally:
        listener.stop()
    assert listeners_of(records) == []
