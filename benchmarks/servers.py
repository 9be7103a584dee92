"""The tests' database servers. A benchmark installs none that is missing, unless it is asked to."""

from functools import partial

from tests import servers
from tests.servers import NoServer, Server
from tests.servers import free_port as _free_port

__all__ = ["NoServer", "Server", "_free_port", "postgresql_server", "redis_server"]

postgresql_server = partial(servers.postgresql_server, install=False)
redis_server = partial(servers.redis_server, install=False)
