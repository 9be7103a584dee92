"""The polls of an idle node on PostgreSQL reach no tracer, while the application's own statements still do."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.servers import postgresql_server
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

# Each tracer changes asyncpg for good, so it gets a process of its own. Neither sends anything.
TRACERS = {
    "sentry": """
import sentry_sdk
from sentry_sdk.integrations.asyncpg import AsyncPGIntegration
from sentry_sdk.transport import Transport

class Collector(Transport):
    def capture_envelope(self, envelope):
        for item in envelope.items:
            if item.type == "span":
                spans.extend(span["name"] for span in item.payload.json["items"])

# By default it would import each installed library for which it has an integration.
only_asyncpg = {"auto_enabling_integrations": False, "integrations": [AsyncPGIntegration()]}
sentry_sdk.init("http://key@127.0.0.1/1", transport=Collector, traces_sample_rate=1, **only_asyncpg)
flush = sentry_sdk.flush
""",
    "opentelemetry": """
from opentelemetry.instrumentation.asyncpg import AsyncPGInstrumentor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

class Collector(SpanProcessor):
    def on_end(self, span):
        spans.append(span.name)

provider = TracerProvider()
provider.add_span_processor(Collector())
AsyncPGInstrumentor().instrument(tracer_provider=provider, skip_dep_check=True)
flush = provider.force_flush
""",
}

PROGRAM = """
import asyncio, sys
import asyncpg
from ringcast import DurableActor, Node, NodeConfig

class Counter(DurableActor[int], name="idle.Counter"):
    async def add(self) -> None:
        self.state += 1

async def main(store, cluster):
    config = NodeConfig(task_slots=0)
    async with Node(cluster=cluster, discovery=[], store=store, split_brain="store", config=config) as node:
        await node.ref(Counter, "a").add()
        own = await asyncpg.connect(store)
        await asyncio.sleep(2)
        flush()
        spans.clear()
        await asyncio.sleep(6)
        await own.fetchval("SELECT 17")
        flush()
        # Sentry also notes each new connection.
        print([name.split()[0] for name in spans if name != "connect"])
        await own.close()

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.parametrize("tracer", TRACERS)
def test_only_the_applications_statement_is_traced(tracer: str) -> None:
    with postgresql_server() as server:
        command = [sys.executable, "-c", f"spans = []{TRACERS[tracer]}{PROGRAM}", server.address, new_cluster()]
        done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    assert done.stdout.splitlines()[-1:] == ["['SELECT']"], done.stderr
