"""Tells systemd that `ringcast up` is ready, alive or stopping, for units with ``Type=notify`` (see sd_notify(3))."""

import asyncio
import os
from collections.abc import Callable, Iterator, MutableMapping
from contextlib import contextmanager

from ringcast.logger import get_logger
from ringcast.system.sockets import local_datagrams

from ...discovery.threads import TickThread
from ..node.node import Node
from .lifeline import Lifeline

STATUS_INTERVAL = 1.0
"""Seconds between checks whether the status line has changed."""
PINGS_PER_TIMEOUT = 4
SEND_TIMEOUT = 1.0


class Systemd:
    """The notification socket of the service manager. Without one, every method does nothing.

    Attributes:
        is_present: Whether there is such a socket.
        timeout: The seconds after which the watchdog restarts a silent service, or 0.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        """Take systemd's variables out of `environment`, so that child processes do not speak for the service."""
        address = environment.pop("NOTIFY_SOCKET", "")
        self._address = "\0" + address[1:] if address.startswith("@") else address
        microseconds = environment.pop("WATCHDOG_USEC", "")
        is_watched = environment.pop("WATCHDOG_PID", "") in ("", str(os.getpid()))
        self.is_present = bool(address)
        self.timeout = int(microseconds) / 1e6 if address and is_watched and microseconds.isdecimal() else 0.0
        self._has_warned = False

    def notify(self, *lines: str) -> None:
        """Send one notification. Only the first failure is logged, and none is raised. Thread-safe."""
        if not self._address:
            return
        try:
            with local_datagrams() as sender:
                # A ping must not delay the membership thread, and another one follows. The rest is said only once.
                sender.settimeout(0 if lines == ("WATCHDOG=1",) else SEND_TIMEOUT)
                sender.connect(self._address)
                sender.send("\n".join(lines).encode())
        except OSError as error:
            if not self._has_warned:
                self._has_warned = True
                get_logger("ringcast").warning("cannot notify systemd; check NOTIFY_SOCKET", reason=str(error))

    @contextmanager
    def watchdog(self, run_if_alive: Callable[[Callable[[], None]], object]) -> Iterator[None]:
        """Feed the watchdog during the block. `run_if_alive` passes each ping to the thread whose health counts."""

        def tick() -> bool:
            run_if_alive(lambda: self.notify("WATCHDOG=1"))
            return True

        thread = TickThread("ringcast systemd", self.timeout / PINGS_PER_TIMEOUT, tick)
        if self.timeout:
            thread.start()
        try:
            yield
        finally:
            thread.stop()

    async def follow(self, node: Node) -> None:
        """Report a node that has joined as ready, then keep its status and the watchdog up to date until cancelled.

        Pings come from the membership thread. A blocked handler does not stop them until the node gives itself up.
        """
        if not self.is_present:
            return
        reported = _status(node)
        self.notify("READY=1", reported)
        with self.watchdog(node._membership.run_if_alive):
            while True:
                await asyncio.sleep(STATUS_INTERVAL)
                if (status := _status(node)) != reported:
                    reported = status
                    self.notify(status)


class RelayedSystemd(Systemd):
    """The service manager of a worker. It listens only to its main process, so the supervisor relays."""

    def __init__(self, lifeline: Lifeline) -> None:
        self.is_present = "watchdog" in lifeline.greeting
        self.timeout = lifeline.greeting.get("watchdog", 0.0)
        self._lifeline = lifeline

    def notify(self, *lines: str) -> None:
        """Pass one notification to the supervisor. Thread-safe."""
        if self.is_present:
            self._lifeline.send(systemd=lines)


def _status(node: Node) -> str:
    if not node._instance.is_running:
        return "STATUS=leaving the cluster"
    state = "serving" if node.ready else "cut off from the majority or the store"
    return f"STATUS={state}; members: {len(node.members)}, actors: {node.stats()['actors']}"
