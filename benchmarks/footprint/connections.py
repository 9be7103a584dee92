"""What eight busy nodes leave of a database with 20 connections.

Each node has 16 callers, which call durable actors. Meanwhile the application logs in ten times a second, as Django
does for each request by default. Each version of ringcast gets a server of its own, and they take short turns.
"""

import shutil
import time
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import psycopg

from benchmarks.servers import postgresql_server

from .deployment import Deployment, next_line, tell

LIMIT = 20
RESERVED = 3
"""Further connections, which PostgreSQL keeps for superusers."""


@dataclass
class ConnectionCosts:
    calls: int = 0
    seconds: float = 0
    logins: int = 0
    refused_logins: int = 0


class BusyCluster:
    def __init__(self, stack: ExitStack, python: Path, source: Path, nodes: int) -> None:
        server = stack.enter_context(postgresql_server(max_connections=LIMIT + RESERVED))
        with psycopg.connect(server.address, autocommit=True) as superuser:
            superuser.execute("CREATE ROLE shop LOGIN; ALTER DATABASE postgres OWNER TO shop")
        self._address = server.address.replace("ringcast@", "shop@")
        # With this profile, a machine that is full of nodes does not cost them their leases.
        config = "profile=wan,store_start_timeout=60"
        deployment = Deployment(stack, python, source, RINGCAST_STORE=self._address, RINGCAST_CONFIG=config)
        shutil.copy(Path(__file__).with_name("busy_node.py"), deployment.folder)
        first = deployment.start("busy_node.py", str(nodes))
        next_line(first)  # it has created the tables
        self._nodes = [first, *(deployment.start("busy_node.py", str(nodes)) for _ in range(nodes - 1))]
        for node in self._nodes:
            while next_line(node) != "complete\n":
                pass

    def run_round(self, seconds: float, costs: ConnectionCosts) -> None:
        for node in self._nodes:
            tell(node, str(seconds))
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(0.1)
            costs.logins += 1
            costs.refused_logins += not self._can_log_in()
        costs.calls += sum(int(next_line(node)) for node in self._nodes)
        costs.seconds += seconds

    def _can_log_in(self) -> bool:
        try:
            with psycopg.connect(self._address) as connection:
                connection.execute("SELECT 1")
        except psycopg.OperationalError:
            return False
        return True


def measure(python: Path, sources: list[Path], *, is_quick: bool) -> list[ConnectionCosts]:
    nodes, rounds, seconds = (2, 1, 1) if is_quick else (8, 5, 5)
    results = [ConnectionCosts() for _ in sources]
    with ExitStack() as stack:
        clusters = [BusyCluster(stack, python, source, nodes) for source in sources]
        for cluster in clusters:
            cluster.run_round(seconds, ConnectionCosts())  # loads the actors
        for _ in range(rounds):
            for cluster, costs in zip(clusters, results, strict=True):
                cluster.run_round(seconds, costs)
    return results
