"""Keeps the *reporters* of an error apart: each handler of `logging`, Sentry, and structlog.

One that raises must stop neither the others nor the node. Its failure is written straight to stderr, because any other
route could lead to the same reporter again.
"""

import contextlib
import logging
from collections.abc import Generator, Iterator


@contextlib.contextmanager
def reporting_to(reporter: str) -> Generator[None]:
    """Write an exception of the block to stderr, and continue after the block."""
    try:
        yield
    except Exception as error:
        from .setup import stderr_log  # That module imports this one.

        log = stderr_log()
        with contextlib.suppress(Exception):  # There is nowhere left to report to.
            log.error("an error reporter has failed", reporter=reporter, exc_info=error)


def handlers_of(logger: logging.Logger | None) -> Iterator[logging.Handler]:
    """Yield the handlers that a logger's records reach, including those of its ancestors."""
    while logger is not None:
        yield from logger.handlers
        logger = logger.parent if logger.propagate else None


def with_guarded_handlers(logger: logging.Logger) -> logging.Logger:
    """Return a copy of a logger that calls all handlers, even if one raises.

    Calling the handlers in a loop would bypass the logger's methods, from which Sentry and other tools take records.
    """
    copy = object.__new__(type(logger))  # `copy.copy` returns the logger itself.
    vars(copy).update(vars(logger))
    copy.handlers = [_GuardedHandler(handler) for handler in handlers_of(logger)]
    copy.propagate = False
    return copy


def unguarded(handler: logging.Handler) -> logging.Handler:
    """Return the application's handler that one of `with_guarded_handlers` stands for, or else the given one."""
    return handler.handler if isinstance(handler, _GuardedHandler) else handler


class _GuardedHandler(logging.Handler):
    """Passes records to another handler, and writes that handler's exceptions to stderr instead of raising them."""

    def __init__(self, handler: logging.Handler) -> None:
        super().__init__(handler.level)
        self.handler = handler

    def handle(self, record: logging.LogRecord) -> bool:
        with reporting_to(type(self.handler).__qualname__):
            self.handler.handle(record)
        return True
