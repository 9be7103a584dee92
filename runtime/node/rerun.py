"""A node that runs once more, or in a forked process: its settings stay, and what belongs to one run is made anew.

That is its identity, its private key, and what looks for other nodes. A store that the parent of a forked process has
opened is opened once more, for its connections and threads are the parent's.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from ringcast.errors import ConfigError

from ...discovery.sources.dns import Dns
from ...discovery.sources.multicast import Zeroconf
from ...discovery.sources.source import Source
from ...security.trust import Trust
from ..stores import Store
from .options import Options, store_option

__all__ = ["renewed", "reopened"]


def renewed(options: Options) -> Options:
    """Return the options of another node that is described in the same way."""
    trust, archive = options.trust, options.archive
    another = Trust(
        trust._origin,
        trust.cluster,
        is_encrypted=trust.is_encrypted,
        is_named=trust.is_named,
        unique=archive.node_id if archive is not None else None,
    )
    return replace(options, trust=another, discovery=tuple(map(_unused, options.discovery)))


def _unused(source: Source) -> Source:
    """Return a source of our own as it was before its first node started; one of the user's serves many, or says so."""
    if type(source) is Zeroconf:
        return Zeroconf(source._interfaces)
    return Dns(source._name, source._port) if type(source) is Dns else source


def reopened(given: str | Store | Callable[[], Store] | None, options: Options) -> Store | Callable[[], Store]:
    """Return the store that was given to a node, for a forked process whose parent has opened it.

    Raises:
        ConfigError: If it is an object of the parent's.
    """
    if given is not None and not isinstance(given, str) and not callable(given):
        raise ConfigError(
            f"store={given!r} was opened before this process was forked, and its connections are the parent's: give "
            f"Node(store=…) an address, or a function that makes the store"
        )
    return store_option(given, options.cluster, options.is_local)
