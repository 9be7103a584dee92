"""Registers: single values beside a store's rows, which hold each cluster's row; see `discovery.storage.cluster_row`.

A store offers one with the method ``cluster_register(cluster)``. It does not queue behind the store's requests, and can
be used on another event loop. Copies, backups and the detection of a rollback leave registers out, because what they
say is true only of running nodes. For any other store, `RowRegister` makes a register of an ordinary row.
"""

import asyncio
import json
import uuid
from collections.abc import Awaitable

from ringcast.errors import NOT_SENT, StoreError

from .interfaces import Claim, Outcome, Reply, Store, Write
from .own_rows import NEVER_EXPIRES

ROW_PREFIX = '["ringcast:cluster",'
"""The beginning of the ids of rows that are registers."""

_KEY = "value"


def register_row(cluster: str) -> str:
    """Return the id of the row that is a cluster's register. Like all row names, it is JSON."""
    return f"{ROW_PREFIX}{json.dumps(cluster)}]"


class RowRegister:
    """A register in any `Store`. A claim would disturb other writers, so the value is read from a stored reply."""

    is_on_server = False

    def __init__(self, store: Store, cluster: str, loop: asyncio.AbstractEventLoop | None = None) -> None:
        """Use an open store. Its requests run on `loop`, by default on the caller's."""
        self._store = store
        self._row = register_row(cluster)
        self._loop = loop

    async def swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        work: Awaitable[tuple[bool, bytes | None]]
        if self._loop is None:
            work = self._swap(expected, new)
        elif self._loop.is_closed():
            raise StoreError(
                f"the event loop of {self._store.name} is closed, so the store cannot be reached: "
                "stop the node before its event loop ends",
                certainty=NOT_SENT,
            )
        else:
            work = asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._swap(expected, new), self._loop))
        return await work

    async def _swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        found = await self._store.reply(self._row, _KEY, 0.0)
        if new is None or found != expected:
            return False, found
        claimed = await self._store.claim(Claim(self._row, "", 0, ""))
        assert claimed is not None, "all claims of the row name one view"
        if claimed.payload != expected:
            return False, claimed.payload
        write = Write(self._row, claimed.ver, uuid.uuid4().bytes, 1, new, None, (Reply(_KEY, new, NEVER_EXPIRES),))
        written = await self._store.write(write)
        if written.outcome is Outcome.UNKNOWN:
            raise StoreError(written.why, certainty=NOT_SENT)
        return written.outcome is Outcome.COMMITTED, expected

    async def close(self) -> None:
        """See `Register`. The store stays open."""
