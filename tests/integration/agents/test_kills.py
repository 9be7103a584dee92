"""With real processes and PostgreSQL, a kill repeats only the call that it has cut, and needs no caller."""

from __future__ import annotations

import asyncio
import importlib
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, NodeConfig, Seeds, StepInterrupted, run, start
from tests.integration.agents.chats import LIBRARIES, Chat, Setting, providing
from tests.integration.agents.provider import Provider
from tests.integration.agents.test_promises import shown, soon
from tests.servers import postgresql_server
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

CONFIG = NodeConfig(ask_timeout=120, task_slots=0)
PROMPTS = {"model": "@look more", "tool": "@look @slow @look", "once": "@look @mail", "approval": "@look @pay"}


@pytest.fixture(scope="module")
def store() -> Iterator[str]:
    with postgresql_server() as server:
        yield server.address


async def serve(library: str, url: str, diary: str, store: str, cluster: str, seed: str) -> None:
    provide = providing(Setting(url, Path(diary)), library)
    options: Any = {"discovery": [Seeds([seed])], "bootstrap": "join", "config": CONFIG, "provide": provide}
    async with Node(cluster=cluster, listen="127.0.0.1:0", store=store, **options):
        await asyncio.to_thread(sys.stdin.read)


@pytest.mark.parametrize("library", LIBRARIES)
async def test_a_kill_repeats_only_the_cut_call(library: str, store: str, provider: Provider, diary: Path) -> None:
    setting, children = Setting(provider.url, diary), list[asyncio.subprocess.Process]()
    module = importlib.import_module(f"tests.integration.agents.with_{library}")

    def calls(during: str) -> list[str]:
        return setting.calls(f"{library}/{during}")

    async def add_host() -> None:
        words = "-m", __name__, library, provider.url, str(diary), store, node.cluster, node.address
        options: Any = {"stdin": asyncio.subprocess.PIPE, "cwd": Path(__file__).parents[3]}
        children.append(await asyncio.create_subprocess_exec(sys.executable, *words, **options))
        await soon(lambda: len(node.members) == 2 or children[-1].returncode is not None, 300)

    async with Node(
        cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], hosts=[], store=store, config=CONFIG
    ) as node:
        try:
            await add_host()
            provider.holds.add(PROMPTS["model"])
            runs = {what: await start(node.ref(Chat, f"{library}/{what}").answer, PROMPTS[what]) for what in PROMPTS}
            follower = asyncio.ensure_future(shown(runs["model"]))
            await soon(lambda: not provider.holds and "slow" in calls("tool") and "mail" in calls("once"))
            async with asyncio.timeout(120):
                while await runs["approval"].status() != "waiting":  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
            children[-1].kill()
            await soon(lambda: len(node.members) == 1)
            await add_host()

            await soon(lambda: provider.rounds(PROMPTS["tool"]) == [0, 1, 2, 3])  # nobody has called this chat
            assert await runs["tool"].result(120) == "You said: @look @slow @look saw-text0 slept saw-text0"
            assert calls("tool") == ["look", "slow", "slow", "look"]
            assert len({entry.id for entry in setting.entries(f"{library}/tool", "slow")}) == 1

            assert (await follower)[0] == await runs["model"].result(120) == "You said: @look more saw-text0"
            assert (provider.rounds(PROMPTS["model"]), calls("model")) == ([0, 1, 1], ["look"])

            with pytest.raises(StepInterrupted):
                await runs["once"].result(120)
            assert (provider.rounds(PROMPTS["once"]), calls("once")) == ([0, 1], ["look", "mail"])

            await module.approve(node, setting.entries(f"{library}/approval", "ask")[0])
            assert await runs["approval"].result(120) == "You said: @look @pay saw-text0 paid"
            assert (provider.rounds(PROMPTS["approval"]), calls("approval")) == ([0, 1, 2], ["look", "ask", "pay"])
        finally:
            for child in children:
                if child.returncode is None:
                    child.kill()
                await child.communicate()


if __name__ == "__main__":
    run(serve(*sys.argv[1:]))
