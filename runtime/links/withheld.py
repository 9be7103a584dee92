"""Logs the exceptions of handlers whose traceback the caller does not get.

A client gets no traceback by default, since that would show it the application's code, and nobody waits for the result
of a tell. Without this log, such an exception could not be found.
"""

from ringcast._timing.repeated_lines import repeated_lines
from ringcast.errors import RemoteError, RingcastError
from ringcast.interpreter.frames import lines_passed_by
from ringcast.logger import get_logger


class WithheldTracebacks:
    """The log of one node for failed calls from outside the cluster."""

    def __init__(self, node_id: str) -> None:
        self._log = get_logger("ringcast").bind(node=node_id)
        self._node_id = node_id

    def add(self, error: BaseException, handler: str, caller: str, *, is_told: bool) -> None:
        """Log an error for a tell, of which nobody else hears, and a warning for an ask, whose caller may expect it.

        Nothing is logged if the error's text says it all: it was not raised in the application's code, or it is one of
        ringcast's own and the caller gets it.
        """
        application_lines = lines_passed_by(error, skip="ringcast.")
        is_ringcast_error = isinstance(error, RingcastError) and not isinstance(error, RemoteError)
        if not application_lines or (is_ringcast_error and not is_told):
            return

        def write(skipped: int) -> None:
            log = self._log.bind(handler=handler, caller=caller, skipped=skipped)
            if is_told:
                log.error("a client's tell failed", exc_info=error)
            else:
                log.warning("a client's call failed", exc_info=error)

        # Clients can cause any number, so exceptions of one class from one line count as a flood from the second.
        signature: tuple[object, ...] = (type(error), handler, application_lines[0], application_lines[-1], is_told)
        repeated_lines.offer(self._node_id, signature, write, burst=1)
