"""Decides what a node does with the cluster's row in its store, and gives the membership access to it.

| Node | Use of the row |
| --- | --- |
| ``split_brain="store"`` | All rules of `discovery.agreement.arbiter`, with any store |
| A configured PostgreSQL or Redis, with discovery and without ``RINGCAST_STORE_SHARED`` | The rules for any row |
| Any other configured store that has a register | It only counts its view numbers on from the row's |
| The default store | None. Without a ``data_dir`` it counts on in a file; see `view_count`. |
"""

import asyncio
import contextlib
import hashlib
import time

from ringcast.errors import ConfigError, StoreError
from ringcast.logger import get_logger

from ...discovery.features import CONTINUES, DECIDER, WITHOUT_STORE
from ...discovery.profile import Profile
from ...discovery.storage.cluster_row import TIMEOUT, RowUse
from ..config import NodeConfig
from ..durable.access.node_store import NodeStore
from ..durable.access.store_user import BY_NAME, NOBODY
from ..stores.epochs import is_copy
from ..stores.fresh_counts import least_view_number
from ..stores.registers import RowRegister
from .options import Options
from .store_option import refuse_shared_store

_LEASES = 2.5
"""The default `NodeConfig.takeover_after` in leases, where that is more than `TIMEOUT`."""

_LEASES_MIN = 2
"""Its minimum in leases. A voter's anchor, which may be two requests old, must outlast a lease that it renews."""


def decider_feature(options: Options, profile: Profile) -> dict[str, str]:
    """Return the feature of a node that asks that the store decide, or to go on without a majority.

    Raises:
        ConfigError: If `takeover_after` is too short, or the node asks and would do work without a store.
    """
    config = options.config
    has_store = options.has_store
    timeout = _takeover_after(config, profile)
    if options.split_brain == "continue":
        return {CONTINUES: repr(timeout)}
    if options.split_brain != "store":
        return {}

    only_calls = options.hosts == () and config.task_slots == 0 and options.archive is None
    if not has_store and not only_calls:
        raise ConfigError(
            'split_brain="store" needs a store that all nodes share: set RINGCAST_STORE to postgresql://…, redis://… '
            "or, for the nodes of one machine, sqlite:///path. Only a node with hosts=[], NodeConfig(task_slots=0) and "
            "no data_dir can do without"
        )
    return {DECIDER: repr(timeout) if has_store else WITHOUT_STORE}


def continue_after(options: Options, profile: Profile) -> float | None:
    """Return the seconds after which a node wants to continue without a majority, or None if it never does."""
    return _takeover_after(options.config, profile) if options.split_brain == "continue" else None


async def open_row(options: Options, profile: Profile, node_store: NodeStore) -> RowUse:
    """Return the node's use of the row. `NodeStore.start` must have returned.

    Raises:
        StoreError: If the store decides, and cannot be opened.
        ConfigError: If the node would go on without a majority, and machines share its store.
    """
    timeout = _takeover_after(options.config, profile)
    classes = frozenset(hashlib.sha256(name.encode()).hexdigest()[:12] for name in node_store.durable_names)

    if options.split_brain == "store":
        if not options.has_store:
            return RowUse()
        store = await node_store.opened()
        start = _start_of_count(node_store)
        if hasattr(store, "cluster_register"):
            return RowUse(getattr(store, "cluster_register")(options.cluster), timeout, start, classes=classes)  # noqa: B009

        # A custom store without a register keeps the cluster's row among those of the actors.
        return RowUse(RowRegister(store, options.cluster, asyncio.get_running_loop()), timeout, start, classes=classes)

    if options.split_brain == "continue":
        refuse_shared_store(node_store.if_open, options.cluster)  # one that a function has made is known only now
    if options.is_local and not options.has_store and options.archive is None:
        return await _without_row(options)
    make_register = getattr(node_store.if_open, "cluster_register", None)
    if make_register is None:
        return RowUse()

    register = make_register(options.cluster)
    start = _start_of_count(node_store)
    user = options.describe(options.trust)
    if register.is_on_server and user.looks != NOBODY and not user.is_shared:
        return RowUse(register, timeout, start, has_named_peers=user.looks == BY_NAME, classes=classes)

    # The row decides nothing here. It only keeps view numbers, and so epochs, from starting over.
    from ...discovery.storage.row_requests import count_on  # imported late, like the rest of the membership

    try:
        async with asyncio.timeout(options.config.store_timeout):
            return RowUse(highest=await count_on(register, start))
    except (StoreError, TimeoutError) as error:
        what = "the store did not say how high epochs have been, so those of plain actors may be lower than before"
        get_logger("ringcast").warning(what, node=options.trust.node_id, error=str(error) or "no answer")
        return RowUse()
    finally:
        await register.close()


async def _without_row(options: Options) -> RowUse:
    from .view_count import count_on_locally  # imported late, like the rest of the membership

    with contextlib.suppress(OSError):  # A node that can keep nothing on this machine still runs.
        async with asyncio.timeout(options.config.store_timeout):
            return RowUse(highest=await count_on_locally(options.cluster))
    return RowUse()


def _start_of_count(node_store: NodeStore) -> int:
    """Return the view number to count on from if the open store has none. A copy has lost that of its source."""
    return least_view_number(time.time()) if is_copy(node_store.store_id or "") else 0


def _takeover_after(config: NodeConfig, profile: Profile) -> float:
    """Return `takeover_after` or its default. Raise `ConfigError` if it is too short for the profile's lease."""
    if config.takeover_after is None:
        return max(TIMEOUT, _LEASES * profile.lease)

    least = _LEASES_MIN * profile.lease
    if config.takeover_after < least:
        raise ConfigError(
            f"NodeConfig(takeover_after={config.takeover_after!r}): it takes at least {least:g} seconds, two leases of "
            "this node's profile"
        )
    return float(config.takeover_after)
