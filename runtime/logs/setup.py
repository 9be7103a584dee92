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
    is_terminal = sys.stderr.isatty()
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="%H:%M:%S.%f" if is_terminal else "iso", utc=not is_terminal),
            *(_console_processors() if is_terminal else _json_processors()),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        logger_factory=_stderr_logger,
        cache_logger_on_first_use=False,
    )


def _console_processors() -> list[structlog.typing.Processor]:
    from structlog.dev import ConsoleRenderer

    from .quoting import print_traceback, quote_for_console

    # Rich's tracebacks would block the event loop for 10 ms or more.
    return [quote_for_console, ConsoleRenderer(exception_formatter=print_traceback)]


def _json_processors() -> list[structlog.typing.Processor]:
    from structlog.processors import ExceptionRenderer, JSONRenderer
    from structlog.tracebacks import ExceptionDictTransformer

    from .quoting import quote_for_json

    tracebacks = ExceptionDictTransformer(show_locals=False)  # locals may hold user data
    return [ExceptionRenderer(tracebacks), quote_for_json, JSONRenderer(default=str)]


def _stderr_logger(*_: object) -> structlog.PrintLogger:
    import structlog

    return structlog.PrintLogger(sys.stderr)  # looked up at each use: tests replace it
