"""A small HTTP client for the tests of the operations port."""

import asyncio
import json
from contextlib import closing
from email.message import Message
from http.client import HTTPConnection
from typing import Any, NamedTuple

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

LIMIT = 60.0


class Reply(NamedTuple):
    status: int
    headers: Message
    text: str

    def json(self) -> Any:
        return json.loads(self.text)

    def samples(self) -> list[Sample]:
        return [sample for family in text_string_to_metric_families(self.text) for sample in family.samples]

    def by_node(self, metric: str, **labels: str) -> dict[str, float]:
        named = [one for one in self.samples() if one.name == f"ringcast_{metric}"]
        return {one.labels["node"]: one.value for one in named if labels.items() <= one.labels.items()}


def fetch(address: str | None, path: str, method: str = "GET", **headers: str) -> Reply:
    """Send one request. Of an event stream, read the first line."""
    assert address is not None
    with closing(HTTPConnection(address, timeout=LIMIT)) as connection:
        connection.request(method, path, headers=headers)
        with connection.getresponse() as response:
            is_stream = response.headers.get_content_type() == "text/event-stream"
            body = response.readline() if is_stream else response.read()
            return Reply(response.status, response.headers, body.decode())


async def get(address: str | None, path: str, method: str = "GET", **headers: str) -> Reply:
    """Like `fetch`, without blocking the loop. Asks again if a busy machine made the loop look blocked."""
    async with asyncio.timeout(LIMIT):
        while "has stood still" in (reply := await asyncio.to_thread(fetch, address, path, method, **headers)).text:
            pass
    return reply


async def scrape(address: str | None, missing: int = 0) -> Reply:
    """Scrape until exactly `missing` workers are missing."""
    async with asyncio.timeout(LIMIT):
        while set((reply := await get(address, "/metrics")).by_node("scrape_missing").values()) != {missing}:
            pass
    return reply
