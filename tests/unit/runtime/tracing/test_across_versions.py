"""A web request's trace, through a middle node that traces or does not."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI
from opentelemetry.sdk.trace import ReadableSpan

from ringcast import Node, NodeConfig, Seeds
from tests.unit.runtime.codec.samples import ROOT
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.recorded_spans import Recording
from tests.unit.runtime.tracing import chain

pytestmark = pytest.mark.slow

TRACING = NodeConfig(tracing=True)
UP_TO_MIDDLE = ["CLIENT chain.Front/call", "SERVER chain.Front/call", "CLIENT chain.Middle/call"]


async def request(spans: Recording, cluster: str, middle: str) -> list[str]:
    """Return ringcast's spans from the request down to the span to which the tell's handler links."""
    async with Node(
        cluster=cluster, discovery=[Seeds([middle])], bootstrap="join", labels={"tier": "edge"}, config=TRACING
    ) as node:
        app = FastAPI()

        async def endpoint() -> None:
            with spans.span("request"):
                await node.ref(chain.Front, 1).call()

        app.post("/")(endpoint)
        async with httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://test") as client:
            (await client.post("/")).raise_for_status()
        told: ReadableSpan = await spans.one("CONSUMER process chain.Back/call")
    path = spans.path(spans.cause(told))
    return path[path.index("request") + 1 :]


async def test_a_request_is_one_trace_of_five_spans_and_a_linked_one(monkeypatch: pytest.MonkeyPatch) -> None:
    spans, cluster = Recording(monkeypatch), new_cluster()
    async with Node(cluster=cluster, discovery=[], labels={"tier": "middle"}, config=TRACING) as middle:
        path = await request(spans, cluster, middle.address)
    assert path == [*UP_TO_MIDDLE, "SERVER chain.Middle/call", "PRODUCER send chain.Back/call"]
    assert sum("chain." in span.name for span in spans.named()) == 6


def test_a_node_without_tracing_passes_the_context_on(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    cluster = new_cluster()
    command = [sys.executable, "-c", f"import asyncio, {chain.__name__} as chain; asyncio.run(chain.serve())", cluster]
    environment, pipe = {**os.environ, "PYTHONPATH": str(ROOT)}, subprocess.PIPE
    with subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=pipe, stdout=pipe, text=True) as middle:
        assert middle.stdout is not None
        assert asyncio.run(request(Recording(monkeypatch), cluster, middle.stdout.readline().strip())) == UP_TO_MIDDLE
    assert middle.returncode == 0
