"""Keeps the traceback of a run's failure for ``ringcast logs``, where the node logs only a line about it."""

import logging
import re
from typing import Any

from .keeping import current_keeper
from .own_events import keep_filtered
from .setup import has_own_processors

_PLACE = re.compile(r'^(?: +\| )?  File ".*", line \d+, in .*', re.MULTILINE)
"""A frame's line in a traceback. In an exception group it is indented behind a bar."""


def keep_traceback(failure: list[Any]) -> None:
    """Keep the traceback of an exception in its stored form, as far as the application's redaction allows."""
    class_name, _, traceback, _ = failure
    keeper = current_keeper()
    if keeper is None or not traceback:
        return
    places = _PLACE.findall(traceback)
    without_texts = "\n".join(["Traceback (most recent call last):", *places, class_name])
    # The application's structlog processors cannot be asked without logging.
    text = traceback.rstrip() if has_own_processors() else without_texts
    keep_filtered(keeper, logging.WARNING, text, {}, otherwise=without_texts)
