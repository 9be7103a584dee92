"""The default structlog configuration: console format on a terminal, JSON otherwise.

An application's own structlog configuration is left unchanged. Without one, logs go to stderr at the level of
``RINGCAST_LOG`` (debug, info, warning, error; default info). Both formats escape untrusted text (`quoting`).
"""

from __future__ import annotations

import logging
import sys
from functools import partial
from typing import TYPE_CHECKING

from ringcast.errors import ConfigError
from ringcast.logger import before_first

from ...security.variables import variable

if TYPE_CHECKING:
    import structlog


def set_up_logs() -> None:
    """Arrange for structlog to be configured on first use, unless the application configures it earlier.

    Raises:
        ConfigError: If ``RINGCAST_LOG`` is not a log level.
    """
    if "structlog" in sys.modules and sys.modules["structlog"].is_configured():
        return
    name = variable("RINGCAST_LOG") or "info"
    level = logging.getLevelNamesMapping().get(name.upper())
    if level is None:
        raise ConfigError(f"RINGCAST_LOG={name!r}: it takes debug, info, warning or error")
    before_first(partial(_configure, level))


def _configure(level: int) -> None:
    import structlog  # deferred: see ringcast.logger

    if structlog.is_configured():
        return
    for_people = sys.stderr.isatty()
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="%H:%M:%S.%f" if for_people else "iso", utc=not for_people),
            *(_for_people() if for_people else _for_machines()),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        logger_factory=_stderr_logger,
        cache_logger_on_first_use=False,
    )


def _for_people() -> list[structlog.typing.Processor]:
    from structlog.dev import ConsoleRenderer

    from .quoting import print_traceback, quoted_for_people

    # Rich's tracebacks would block the event loop for 10 ms or more.
    return [quoted_for_people, ConsoleRenderer(exception_formatter=print_traceback)]


def _for_machines() -> list[structlog.typing.Processor]:
    from structlog.processors import ExceptionRenderer, JSONRenderer
    from structlog.tracebacks import ExceptionDictTransformer

    from .quoting import quoted_for_machines

    tracebacks = ExceptionDictTransformer(show_locals=False)  # locals may hold user data
    return [ExceptionRenderer(tracebacks), quoted_for_machines, JSONRenderer(default=str)]


def _stderr_logger(*_: object) -> structlog.PrintLogger:
    import structlog

    return structlog.PrintLogger(sys.stderr)  # looked up at each use: tests replace it
