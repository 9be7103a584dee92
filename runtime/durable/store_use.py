"""The use of a durable class's rows by one node: begun before the first is touched, refused if another cluster's nodes
use them.

The users of a file are known by the system's locks (`fileslots`), those of a server by a row of the store
(`serveruse`). A store in memory belongs to its process. Of a store that an application brings along nobody else knows.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

from ringcast.errors import NOT_SENT, StoreError
from ringcast.logger import get_logger

from ..stores import Store
from .file_locks import InUseError, Slot, take_slot
from .server_use import ServerUse
from .store_user import StoreUser

__all__ = ["Use", "begin_use", "is_refusal"]

RENEW = 5.0
"""Seconds between two looks at whether the description has changed, which it does with the secret."""

_FILE = "sqlite:///"
_SERVERS = "postgresql://", "postgres://", "redis://", "rediss://", "unix://"


class Use(Protocol):
    """What says that a node uses a store."""

    async def keep(self) -> None:
        """Go on saying so, for ever."""
        ...

    async def leave(self) -> None:
        """Say so no more."""
        ...


class FileUse:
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
    """Say that a node uses a store's rows of a class; return None if nobody else can use them.

    Args:
        store: The store, which is open.
        user: Returns the node's description as it is now.

    Raises:
        StoreError: If others use it, of whom this node is no member; says who, and what to do.
    """
    loop = asyncio.get_running_loop()

    def is_alive() -> bool:
        return not loop.is_closed()

    try:
        if store.name.startswith(_FILE):
            return FileUse(take_slot(Path(store.name.removeprefix(_FILE)), user(), is_alive), user)
        if store.name.startswith(_SERVERS):
            use = ServerUse(store, user, is_alive)
            await use.take()
            return use
    except InUseError as error:
        taken = error
    except OSError as error:
        get_logger("ringcast").warning("nobody can tell who else uses the store", store=store.name, reason=str(error))
        return None
    else:
        return None
    raise StoreError(f"{store.name} {user().refusal(taken.other)}", certainty=NOT_SENT) from taken


def is_refusal(error: BaseException) -> bool:
    """Return whether an error of `begin_use` says that others use the store, and not that it is away."""
    return isinstance(error.__cause__, InUseError)
