"""Registers a node as a user of durable classes' rows, unless another cluster uses them.

This happens before the first row is accessed. Users of a file are tracked by `file_locks`, users of a server by
`server_use`. In-memory stores and custom stores are not tracked.
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Protocol

from ringcast.errors import NOT_SENT, StoreError
from ringcast.logger import get_logger

from ...stores import Store
from ...stores.address import StoreKind, file_of, kind_of
from .file_locks import InUseError, Slot, take_slots
from .server_use import ServerUse, answer_probes
from .store_user import StoreUser

RENEW = 5.0
"""Seconds between checks whether the node's description has changed, as it does when the secret is rotated."""


class Use(Protocol):
    """A node's registration as a user of a store."""

    async def keep(self) -> None:
        """Maintain the registration until cancelled."""
        ...

    async def leave(self) -> None:
        """Remove the registration."""
        ...


class FileUse:
    """The `Use` of a store file, held through a file lock for each class."""

    def __init__(self, slots: Sequence[Slot], users: Sequence[Callable[[], StoreUser]]) -> None:
        self._slots = slots
        self._users = users

    async def keep(self) -> None:
        # The descriptions differ only in their class, so the first one shows whether they have changed.
        renewed = None
        while True:
            await asyncio.sleep(RENEW)
            if (current := self._users[0]()) != renewed:
                for slot, user in zip(self._slots, self._users, strict=True):
                    slot.renew(user())
                renewed = current

    async def leave(self) -> None:
        for slot in self._slots:
            slot.leave()


class ServerUses:
    """The `Use` of a store on a server, held through a row for each class."""

    def __init__(self, store: Store, uses: Sequence[ServerUse]) -> None:
        self._store = store
        self._uses = uses

    async def take(self) -> None:
        """Register for all classes, or for none; see `ServerUse.take`."""
        try:
            # Concurrently, because each registration may wait for a liveness probe to time out.
            for error in await asyncio.gather(*(use.take() for use in self._uses), return_exceptions=True):
                if error is not None:
                    raise error
        except BaseException:
            await self.leave()
            raise

    async def keep(self) -> None:
        await answer_probes(self._store, self._uses)

    async def leave(self) -> None:
        await asyncio.gather(*(use.leave() for use in self._uses))


async def begin_use(store: Store, users: Sequence[Callable[[], StoreUser]]) -> Use | None:
    """Register a node as a user of some classes' rows; return None if the store's users cannot be tracked.

    Args:
        store: The open store.
        users: For each class, a function that returns the node's current description. There is at least one.

    Raises:
        StoreError: If another cluster uses the rows. The message names one of its nodes and the remedies.
    """
    loop = asyncio.get_running_loop()

    def is_alive() -> bool:
        return not loop.is_closed()

    kind = kind_of(store.name)
    try:
        if kind is StoreKind.SQLITE:
            slots = take_slots(file_of(store.name), [user() for user in users], is_alive)
            return FileUse(slots, users)
        if kind is not None:  # Every other kind is a server.
            uses = [ServerUse(store, user, is_alive) for user in users]
            together = ServerUses(store, uses)
            await together.take()
            return together
    except InUseError as error:
        raise StoreError(f"{store.name} {error.refused.refusal(error.other)}", certainty=NOT_SENT) from error
    except OSError as error:
        get_logger("ringcast").warning("cannot check for other users of the store", store=store.name, reason=str(error))
    return None


def is_refusal(error: BaseException) -> bool:
    """Return whether an error of `begin_use` means that the store is in use, rather than unavailable."""
    return isinstance(error.__cause__, InUseError)
