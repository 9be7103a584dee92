"""Carries the requests for the cluster's row to the store, on the membership thread.

They have a connection of their own, so they wait neither behind saves nor for the application's event loop. Otherwise
an overloaded node would look like a dead one.
"""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any

from ringcast.errors import StoreError
from ringcast.security.trust import Trust
from ringcast.system.machine import has_ended, process_name

from ..transport.own_time import timeout_of_own_time
from .cluster_row import ClusterRowContents, Register
from .row_json import counted_on, decode_row, encode_row

_TIMEOUT_SHARE = 0.4
"""The share of T after which a request is given up. Delays of this thread do not count."""

_CLOSE_TIMEOUT = 1.0
"""Seconds for each of the two steps of closing: the last request, and the connection."""


class RowRequests:
    """Performs `AskStore` effects, one at a time."""

    def __init__(
        self,
        register: Register,
        timeout: float,
        trust: Trust,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        on_answer: Callable[[ClusterRowContents | None, bool], None],
        on_failure: Callable[[str], None],
    ) -> None:
        """Prepare for requests.

        Args:
            register: The row's place in the store.
            timeout: T in seconds.
            trust: Has the keys of the row's MAC.
            spawn: Starts tasks and owns them.
            on_answer: Called with the row and whether the request has swapped it.
            on_failure: Called with the reason why a request has no answer.
        """
        self._register = register
        self._request_timeout = _TIMEOUT_SHARE * timeout
        self._trust = trust
        self._spawn = spawn
        self._on_answer = on_answer
        self._on_failure = on_failure
        self._process = process_name()
        self._seen: bytes | None = None
        self._task: asyncio.Task[None] | None = None

    def ask(self, new: ClusterRowContents | None) -> None:
        """Start a request. One of the callbacks follows."""
        self._task = self._spawn(self._ask(new))

    async def _ask(self, new: ClusterRowContents | None) -> None:
        keys = [key for _, key in self._trust.gossip_keys]
        data = None if new is None else encode_row(replace(new, process=new.process or self._process), keys[0])
        try:
            async with timeout_of_own_time(self._request_timeout):
                is_swapped, found = await self._register.swap(self._seen, data)
        except TimeoutError:
            self._on_failure(
                f"it has not answered within {self._request_timeout:g} s. "
                "If it is only slow, raise NodeConfig.takeover_after"
            )
        except Exception as error:  # an application's own store may raise anything
            self._on_failure(str(error.args[0]) if isinstance(error, StoreError) else repr(error))
        else:
            self._seen = data if is_swapped else found
            row = new if is_swapped else decode_row(found, keys)
            if row is not None and len(row.addresses) == 1 and row.process not in ("", self._process):
                row = replace(row, is_orphan=has_ended(row.process))
            self._on_answer(row, is_swapped)

    async def finish(self) -> None:
        """Give the last request, which may be emptying the row, a moment to end."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_TIMEOUT):
                while self._task is not None and not self._task.done():
                    await asyncio.wait([self._task])

    async def close(self) -> None:
        """Release the connection. No request may be running."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_CLOSE_TIMEOUT):
                await self._register.close()


async def count_on(register: Register, start: int) -> int:
    """Reserve view numbers for a node that does not use the row otherwise, and return the highest one before them.

    That is `start` if the row has no count yet.

    Raises:
        StoreError: If the store does not answer.
    """
    is_swapped = False
    found = None
    while True:
        highest, new = counted_on(found, start)
        is_swapped, found = await register.swap(found, new)
        if is_swapped:
            return highest
