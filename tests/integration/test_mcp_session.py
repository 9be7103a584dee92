"""Actors that each hold an MCP session with a server process of their own."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import psutil
import pytest
from mcp import ClientSession, StdioServerParameters
from mcp.client.stdio import stdio_client
from structlog.testing import capture_logs

from ringcast import Actor, Node

pytestmark = pytest.mark.slow

SERVER = """
import os
from mcp.server.mcpserver import MCPServer

server = MCPServer("tools")

@server.tool()
def pid() -> int:
    return os.getpid()

server.run()
"""


@asynccontextmanager
async def open_session() -> AsyncIterator[ClientSession]:
    server = StdioServerParameters(command=sys.executable, args=["-c", SERVER])
    async with stdio_client(server, errlog=sys.__stderr__ or sys.stderr) as streams, ClientSession(*streams) as session:
        await session.initialize()
        yield session


class Agent(Actor):
    async def on_start(self) -> None:
        self.tools = await self.context.enter(open_session())

    async def server(self) -> int:
        result: Any = await self.tools.call_tool("pid", {})
        return int(result.content[0].text)


async def test_a_session_ends_with_its_actor_and_disturbs_no_other(ringcast_node: Node) -> None:
    ann, bob = ringcast_node.ref(Agent, "ann"), ringcast_node.ref(Agent, "bob")
    first, second = await asyncio.gather(ann.server(), bob.server())
    with capture_logs() as logs:
        assert (await asyncio.gather(ringcast_node.stop(ann), bob.server()))[1] == second
        assert (psutil.pid_exists(first), psutil.pid_exists(second)) == (False, True)
        await ringcast_node.leave()
    assert not psutil.pid_exists(second)
    assert [line for line in logs if line["log_level"] != "info"] == []
