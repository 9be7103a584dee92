"""`WithheldTracebacks`: logs the handlers' exceptions whose traceback no caller gets."""

from __future__ import annotations

import traceback

from ringcast.clock import monotonic
from ringcast.errors import RemoteError, RingcastError
from ringcast.logger import get_logger

PERIOD = 60.0
"""Seconds for which further exceptions of one class from one line are not logged. Clients can cause any number."""
PLACES_MAX = 1000


class WithheldTracebacks:
    """The log of one node for calls from outside the cluster."""

    def __init__(self, node_id: str) -> None:
        """Log under the id of this node."""
        self._log = get_logger("ringcast").bind(node=node_id)
        self._logged: dict[object, tuple[float, int]] = {}
        """By class and place: when the exception was last logged, and how often it was left out since."""

    def add(self, error: BaseException, handler: str, caller: str, *, is_told: bool) -> None:
        """Log an error for a tell, of which nobody else hears, and a warning for an ask, whose caller may expect it."""
        frames = [
            (frame.f_code, line)
            for frame, line in traceback.walk_tb(error.__traceback__)
            if not frame.f_globals.get("__name__", "").startswith("ringcast.")
        ]
        if not frames or (isinstance(error, RingcastError) and not isinstance(error, RemoteError) and not is_told):
            return  # the text says it all
        place, now = (type(error), handler, frames[0], frames[-1], is_told), monotonic()
        at, skipped = self._logged.get(place, (-PERIOD, 0))
        if place in self._logged and now - at < PERIOD:
            self._logged[place] = at, skipped + 1
            return
        if len(self._logged) >= PLACES_MAX:
            self._logged.clear()
        self._logged[place] = now, 0
        log = self._log.bind(handler=handler, caller=caller, skipped=skipped)
        if is_told:
            log.error("a client's tell failed", exc_info=error)
        else:
            log.warning("a client's call failed", exc_info=error)
