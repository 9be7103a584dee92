"""The checks of a node that is about to start.

They cannot be made when it is created. A module with ``node = Node()`` is also imported by job workers and commands,
which have other variables, and never start that node.
"""

import os
import sys
from collections.abc import Iterator

from ringcast.errors import ConfigError
from ringcast.security.secret import REMOVED_BY_PARENT, was_removed_by_parent

from ...actors.naming import main_module_name
from ...discovery.sources.dns import Dns
from ...discovery.sources.multicast import Zeroconf
from ...discovery.sources.source import Seeds, Source
from ...discovery.transport.address import is_loopback, split_address
from ..devices.gpus import require_visible
from .options import Options


def check_start(options: Options) -> None:
    """Raise `ConfigError` if the node would run in another way than its settings say."""
    trust = options.trust
    if not trust.is_named and was_removed_by_parent():
        raise ConfigError(f"this node lacks the cluster's secret: {REMOVED_BY_PARENT}")
    lacks_listen = options.given["listen"].origin == "default"
    if lacks_listen and not trust.is_generated and not all(map(_searches_only_here, options.discovery)):
        raise ConfigError(
            "this node has a secret but no listen, so it would meet no other machine, and each would form a cluster "
            "of its own. For several machines, give listen='0.0.0.0:7400' or RINGCAST_LISTEN=0.0.0.0:7400. For one, "
            "give listen='127.0.0.1:0' or RINGCAST_LISTEN=127.0.0.1:0"
        )
    require_visible(options.devices, os.environ)


def _searches_only_here(source: Source) -> bool:
    if isinstance(source, Seeds):
        return all(is_loopback(split_address(address)[0]) for address in source.addresses)
    if isinstance(source, Zeroconf):
        return source._interfaces is not None and all(map(is_loopback, source._interfaces))
    return isinstance(source, Dns) and is_loopback(source._name)


def start_warnings(options: Options) -> Iterator[str]:
    """Yield the text of each warning."""
    for module in options.hosts or ():
        if module not in sys.modules and module != main_module_name():
            yield (
                f"{module!r} is in hosts, but is not imported, so this node runs none of its actors or jobs: "
                "hosts= and RINGCAST_HOSTS only select among imported modules. Import it before the node starts"
            )
