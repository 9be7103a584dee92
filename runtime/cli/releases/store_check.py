"""Runs `ringcast check` for a deployment: one worker checks all classes of the release, whichever machines run them."""

import contextlib
import io
import os
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Any, cast

import msgpack

from ringcast.errors import NOT_SENT, ConfigError, StoreError
from ringcast.security.trust import Trust

from ....actors.actor import imported_type
from ...check.report import CheckReport
from ...check.sources import source_of
from ...node.default_store import DefaultStore
from ...node.node import Node
from ...run import run_on_new_loop
from ...stores.transfer import Batch, StoreNeverOpened, Table, TransferSource
from ..check import PATIENCE, check_source, failing_check, print_report
from ..inquiry import Inquiry, NoAnswerError
from ..long_requests import BUSY_TIMEOUT


def check_store(
    node: Node, allow: Sequence[str], elsewhere: Sequence[str], lender: Mapping[str, str] | None, has_store: bool
) -> str:
    """Return the report of a check without findings, or else raise `ConfigError` with it.

    Args:
        node: The release's node, which has not started.
        allow: The names of ``--allow``.
        elsewhere: The classes that other members than the workers host. The release need not have them.
        lender: The member whose store the worker borrows; see `LentSource`.
        has_store: Whether the worker uses a store now. If not, the release may name one that does not exist yet.
    """
    try:
        source = _own_source(node) if lender is None else LentSource(node._options.trust, lender)
    except ConfigError as error:
        return f"Nothing was checked: {error}"
    if source is None:
        return "Nothing was checked, because the cluster has no store."

    report = CheckReport(allowed_names=[*allow, *(name for name in elsewhere if imported_type(name) is None)])
    with failing_check():
        try:
            run_on_new_loop(check_source(node, source, report, patience=PATIENCE, is_own=True, is_for_all_nodes=True))
        except StoreNeverOpened:
            if has_store:
                raise
            return f"Nothing was checked, because {source.name} is new."
    with contextlib.redirect_stdout(io.StringIO()) as printed:
        print_report(report, source.name)
    if report.exit_code:
        raise ConfigError(f"{printed.getvalue()}To accept the findings of a class or a step, add --allow NAME.")
    return printed.getvalue().strip()


def _own_source(node: Node) -> TransferSource | None:
    """Raise `ConfigError` if the node's store cannot be read from outside."""
    store = node._options.store
    if isinstance(store, DefaultStore) and not store.exists():
        return None
    return source_of(store() if callable(store) else store)


class LentSource:
    """A `TransferSource` for the SQLite file of another member; see `node.store_pages`.

    The lender is given by its ``id``, its ``address``, and a ``name`` for messages.
    """

    store_id: str | None = None

    def __init__(self, trust: Trust, lender: Mapping[str, str]) -> None:
        self.name = f"the SQLite file of {lender['name']}"
        self._lender = lender
        self._inquiry = Inquiry(trust, None, BUSY_TIMEOUT, refuses_limited=True)

    async def open(self) -> None:
        """Do nothing: the first page opens the file."""

    async def read(self) -> AsyncGenerator[Batch]:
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
