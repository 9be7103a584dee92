"""Registers a node as a user of a durable class's rows, unless another cluster uses them.

This happens before the first row is accessed. Users of a file are tracked by `file_locks`, users of a server by
`server_use`. In-memory stores and custom stores are not tracked.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from ringcast.errors import NOT_SENT, StoreError
from ringcast.logger import get_logger

from ...stores import Store
from .file_locks import InUseError, Slot, take_slot
from .server_use import ServerUse
from .store_user import StoreUser

__all__ = ["Use", "begin_use", "is_refusal"]

RENEW = 5.0
"""Seconds between checks whether the node's description has changed, as it does when the secret is rotated."""

_FILE = "sqlite:///"
_SERVERS = "postgresql://", "postgres://", "redis://", "rediss://", "unix://"


class Use(Protocol):
    """A node's registration as a user of a store."""

    async def keep(self) -> None:
        """Maintain the registration until cancelled."""
        ...

    async def leave(self) -> None:
        """Remove the registration."""
        ...


class FileUse:
    """The `Use` of a store file, held through a file lock."""

    def __init__(self, slot: Slot, user: Callable[[], StoreUser]) -> None:
        self._slot = slot
        self._user = user

    async def keep(self) -> None:
        while True:
            await asyncio.sleep(RENEW)
            self._slot.renew(self._user())

    async def leave(self) -> None:
        self._slot.leave()


async def begin_use(store: Store, user: Callable[[], StoreUser]) -> Use | None:
    """Register a node as a user of one class's rows; return None if the store's users cannot be tracked.

    Args:
        store: The open store.
        user: Returns the node's current description.

    Raises:
        StoreError: If another cluster uses the rows. The message names one of its nodes and the remedies.
    """
    loop = asyncio.get_running_loop()

    def is_alive() -> bool:
        return not loop.is_closed()

    try:
        if store.name.startswith(_FILE):
            slot = take_slot(Path(store.name.removeprefix(_FILE)), user(), is_alive)
            _warn_of(slot.stranger, store)
            return FileUse(slot, user)
        if store.name.startswith(_SERVERS):
            use = ServerUse(store, user, is_alive)
            await use.take()
            _warn_of(use.stranger, store)
            return use
    except InUseError as error:
        raise StoreError(f"{store.name} {user().refusal(error.other)}", certainty=NOT_SENT) from error
    except OSError as error:
        get_logger("ringcast").warning("cannot check for other users of the store", store=store.name, reason=str(error))
    return None


def _warn_of(stranger: StoreUser | None, store: Store) -> None:
    if stranger is not None:
        get_logger("ringcast").warning(
            "another cluster uses the rows of the same class: an actor that both use loses calls and gives stale reads",
            store=store.name,
            actor_class=stranger.actor,
            other=f"node {stranger.node} of cluster {stranger.cluster!r} on {stranger.host}",
            advice="give each cluster a store of its own, or set RINGCAST_STORE_SHARED=yes if their keys differ",
        )


def is_refusal(error: BaseException) -> bool:
    """Return whether an error of `begin_use` means that the store is in use, rather than unavailable."""
    return isinstance(error.__cause__, InUseError)
