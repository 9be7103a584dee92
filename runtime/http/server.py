"""`Server`: runs uvicorn on its own thread, so that it answers while the actors' event loop is blocked."""

import asyncio
import logging
import socket
from concurrent.futures import Future

import uvicorn
from starlette.types import ASGIApp

from ringcast.logger import get_logger
from ringcast.system.forks import close_inherited, notify_after_fork

from ...discovery.threads import LoopThread
from ...discovery.transport.address import join_address

GRACE = 6
"""Seconds for which requests in progress may delay a stop."""


THREAD = "ringcast http"


def _is_worth_logging(record: logging.LogRecord) -> bool:
    """Drop this server's line for each probe. Uvicorn's own switches would silence the application's server too."""
    return record.threadName != THREAD or record.levelno >= logging.ERROR


class _Uvicorn(uvicorn.Server):
    """A uvicorn server that waits for an event instead of polling ten times a second."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self.stopping = asyncio.Event()

    async def main_loop(self) -> None:
        await self.stopping.wait()
        for connection in list(self.server_state.connections):
            connection.transport.abort()  # event streams never end by themselves


class Server:
    """Serves an ASGI app from its creation until `stop`. It leaves the process's signals and logging alone.

    Attributes:
        address: The bound ``"host:port"``.
    """

    def __init__(self, app: ASGIApp, listener: socket.socket) -> None:
        """Start serving on a listening socket, which the server then owns."""
        self.address = join_address(*listener.getsockname()[:2])
        self._listener = listener
        config = uvicorn.Config(
            app, lifespan="off", ws="none", log_config=None, proxy_headers=False, timeout_graceful_shutdown=GRACE
        )
        self._uvicorn = _Uvicorn(config)
        self._ended: Future[None] = Future()
        self._ended.set_running_or_notify_cancel()  # so that a cancelled `stop` cannot cancel it
        self._thread = LoopThread(THREAD, lambda _: self._uvicorn.serve([listener]), self._on_end)
        config.load()
        for name in ("uvicorn.access", "uvicorn.error"):
            logging.getLogger(name).addFilter(_is_worth_logging)
        notify_after_fork(self)
        self._thread.start()

    async def stop(self) -> None:
        """Close the port and its connections, and wait for the thread."""
        self._thread.call(self._uvicorn.stopping.set)
        await asyncio.wrap_future(self._ended)
        self._thread.join()

    def forked(self) -> None:
        """Leave the port and its connections to the parent process."""
        close_inherited([self._listener.fileno()])
        self._thread.forked()

    def _on_end(self, error: BaseException | None) -> None:
        self._listener.close()
        if error is not None:
            get_logger("ringcast").error("the HTTP server has failed", address=self.address, exc_info=error)
        self._ended.set_result(None)
