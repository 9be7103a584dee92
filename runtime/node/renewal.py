"""Prepares a node to start again, in the same process or after a fork.

The settings stay the same; the identity, private key and discovery sources are created again. A forked child also
reopens the store, because the existing connections and threads belong to the parent.
"""

from collections.abc import Callable
from dataclasses import replace

from ringcast.errors import ConfigError
from ringcast.security.trust import Trust

from ...discovery.sources.dns import Dns
from ...discovery.sources.multicast import Zeroconf
from ...discovery.sources.source import Source
from ..stores import Store
from .options import Options
from .store_option import store_option


def renewed(options: Options, *, is_inherited: bool) -> Options:
    """Return a copy of `options` with a new identity and unstarted discovery sources.

    Args:
        options: Those of the previous instance.
        is_inherited: Whether that instance continues in the parent of this process, and keeps its store.

    Raises:
        ConfigError: If the instance is inherited and the node was given a `Store` object, which belongs to the parent.
    """
    store = _reopened(options) if is_inherited else options.store
    trust = options.trust
    archive = options.archive
    new_trust = Trust(
        trust._origin,
        trust.cluster,
        is_encrypted=trust.is_encrypted,
        is_named=trust.is_named,
        unique=archive.node_id if archive is not None else None,
    )
    return replace(options, trust=new_trust, store=store, discovery=tuple(map(_unstarted, options.discovery)))


def _unstarted(source: Source) -> Source:
    """Return an unstarted copy of a stateful built-in source. Other sources are reused as they are."""
    if type(source) is Zeroconf:
        return Zeroconf(source._interfaces)
    if type(source) is Dns:
        return Dns(source._name, source._port)
    return source


def _reopened(options: Options) -> Store | Callable[[], Store]:
    given: str | Store | Callable[[], Store] | None = options.given["store"].value
    if given is None:
        return options.store  # The default store is made anew for each instance.
    if not isinstance(given, str) and not callable(given):
        raise ConfigError(
            f"store={given!r} was opened before this process was forked, and its connections are the parent's: give "
            f"Node(store=…) an address, or a function that makes the store"
        )
    return store_option(given, options.cluster, options.is_local, environment={})
