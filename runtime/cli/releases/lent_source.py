"""`LentSource`: reads the SQLite file of another member for a check; see `node.store_pages`."""

import os
from collections.abc import AsyncGenerator, Mapping
from typing import TYPE_CHECKING, Any, cast

import msgpack

from ringcast.errors import NOT_SENT, StoreError

from ...stores.transfer import Batch, Table
from ..inquiry import Inquiry, NoAnswerError
from ..long_requests import BUSY_TIMEOUT

if TYPE_CHECKING:
    from ringcast.security.trust import Trust


class LentSource:
    """A `TransferSource`. The lender is given by its ``id``, its ``address``, and a ``name`` for messages."""

    store_id: str | None = None

    def __init__(self, trust: Trust, lender: Mapping[str, str]) -> None:
        self.name = f"the SQLite file of {lender['name']}"
        self._lender = lender
        self._inquiry = Inquiry(trust, None, BUSY_TIMEOUT, refuses_limited=True)

    async def open(self) -> None:
        """Do nothing: the first page opens the file."""

    async def read(self) -> AsyncGenerator[Batch]:
        """See `TransferSource`."""
        token = os.urandom(16).hex()
        batches = cast("Any", msgpack).Unpacker(use_list=False, max_buffer_size=0)
        page = await self._page(token, is_first=True)
        while page:
            batches.feed(page)
            for table, records in batches:
                yield Batch(Table(table), records)
            page = await self._page(token, is_first=False)

    async def _page(self, token: str, *, is_first: bool) -> bytes:
        try:
            answer = await self._inquiry.request(self._lender, "store page", {"token": token, "is_first": is_first})
        except NoAnswerError as error:
            raise StoreError(f"{self.name} cannot be read: {error}", certainty=NOT_SENT) from None
        return bytes(answer["page"])

    async def has_changed(self) -> bool:
        """Return True, because the file is in use."""
        return True

    async def aclose(self) -> None:
        """Do nothing: the lender ends a snapshot that is no longer read."""
