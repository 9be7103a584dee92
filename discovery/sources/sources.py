"""Starts, updates and stops all discovery sources of one node."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any

from .source import Announcement, Source

_TIMEOUT = 5.0
"""Timeout in seconds for a source's `start`, `announce` and `stop`."""


@dataclass(eq=False)
class DiscoverySources:
    """All discovery sources of one node. A failing source is logged, and the others keep running."""

    _sources: Sequence[Source]
    _spawn: Callable[[Coroutine[Any, Any, None]], object]
    """Starts tasks and owns them."""
    _log: Any
    _on_found: Callable[[str], None]
    """Called with each discovered address."""
    _on_gone: Callable[[str], None]
    """Called with each withdrawn address that is not in `named`."""
    named: set[str] = field(default_factory=set[str])
    """The addresses reported so far by explicit sources, such as `Seeds`."""
    _started: list[Source] = field(default_factory=list[Source])

    async def start(self, announcement: Announcement) -> None:
        """Start the sources in order."""
        for source in self._sources:
            await self._start(source, announcement)

    def announce(self, announcement: Announcement) -> None:
        """Pass a new announcement to all started sources."""
        for source in self._started:
            self._spawn(self._announce(source, announcement))

    async def stop(self) -> None:
        """Stop all started sources, which withdraws their announcements."""
        for source in self._started:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_TIMEOUT):
                    await source.stop()

    async def _start(self, source: Source, announcement: Announcement) -> None:
        def found(address: str) -> None:
            if source.is_explicit:
                self.named.add(address)
            self._on_found(address)

        def gone(address: str) -> None:
            # Explicit addresses are never dropped. Otherwise an attacker could remove a seed by announcing its address
            # and then withdrawing it.
            if address not in self.named:
                self._on_gone(address)

        try:
            async with asyncio.timeout(None) as limit:
                # The time counts from the first wait. Before it, a source may import its library, which takes seconds
                # where a virus scanner reads each file first.
                loop = asyncio.get_running_loop()
                counting = loop.call_soon(lambda: limit.reschedule(loop.time() + _TIMEOUT))
                try:
                    await source.start(announcement, found, gone)
                finally:
                    counting.cancel()
        except (OSError, TimeoutError) as error:
            self._log.warning("discovery does not work", source=repr(source), reason=repr(error))
        # Not reached if the source raised ConfigError because another node uses it. That node will stop it.
        self._started.append(source)

    async def _announce(self, source: Source, announcement: Announcement) -> None:
        try:
            async with asyncio.timeout(_TIMEOUT):
                await source.announce(announcement)
        except (OSError, TimeoutError) as error:
            what = "discovery could not be updated after the secret changed, or the address"
            self._log.warning(what, source=repr(source), reason=repr(error))
