"""Keeps the traceback of a run's failure for ``ringcast logs``, where the node logs only a line about it."""

from __future__ import annotations

import logging
from logging.handlers import QueueHandler
from typing import Any

from .keeping import current_keeper
from .records import keep_without_logging, outlets_of
from .setup import has_own_processors


def keep_traceback(failure: list[Any]) -> None:
    """Keep the traceback of an exception in its stored form, as far as the application's redaction allows."""
    class_name, _, traceback, _ = failure
    keeper = current_keeper()
    if keeper is None or not traceback:
        return
    logger = logging.getLogger("ringcast")
    if has_own_processors() and not any(isinstance(handler, QueueHandler) for handler in outlets_of(logger)):
        record = logger.makeRecord(logger.name, logging.WARNING, __file__, 0, traceback.rstrip(), (), None)
        keep_without_logging(logger, record, keeper.keep)
        return
    # Processors, and the handlers behind a queue, cannot be asked without logging. So no text of the error is kept.
    places = [line for line in traceback.split("\n") if line.startswith('  File "')]
    keeper.keep(logging.WARNING, "\n".join(["Traceback (most recent call last):", *places, class_name]))
