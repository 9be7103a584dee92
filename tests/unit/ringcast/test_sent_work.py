"""When `wait_for_sent_work` returns, all sent work has ended or is waiting, and none of it has failed."""

from __future__ import annotations

import asyncio
import json
import random
from pathlib import Path

import pytest

from ringcast import Backoff, ConfigError, DurableActor, Node, NodeStopped, handler, init_store
from ringcast.testing import cluster, run, sent_messages, simulated, wait_for_sent_work
from tests.unit.runtime.cli.beside_nodes import invoke

reached: set[tuple[str, int]] = set()
"""The chains, each with the number of actions that it had left, that any actor has worked on."""


class FakeSession:
    async def commit(self) -> None:
        pass

    async def close(self) -> None:
        pass


class Link(DurableActor[None], name="sent_work.Link"):
    """Does the first of a chain's actions, and passes the rest to another actor."""

    def _next(self, chain: str, actions: list[str]) -> Link:
        return self.context.ref(Link, f"{chain}/{len(actions)}")

    async def forward(self, chain: str, actions: list[str]) -> None:
        await self.context.send(self._next(chain, actions).work, chain, actions)

    async def refuse(self, other: Link | None = None) -> None:
        raise ValueError("refused")

    @handler(resumable=True)
    async def work(self, chain: str, actions: list[str]) -> None:
        action, *rest = actions
        await self.context.step("act", act, chain, action, len(rest), tries=2, backoff=Backoff(first=5))
        if action == "sleep":
            await self.context.sleep(86_400, name="a day")
        elif action == "child":
            await self.context.step("child", self._next(chain, rest).work, chain, rest)
        elif rest:
            await self.context.step("forward", self.forward, chain, rest)


async def act(chain: str, action: str, left: int) -> object:
    if action == "slow":
        await asyncio.sleep(3)
    is_first_try = (chain, left) not in reached
    reached.add((chain, left))
    if action == "raise" or (action == "flaky" and is_first_try):
        raise ValueError(f"chain {chain} has raised")
    return object() if action == "unstorable" else None


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 40))])
def test_generated_chains_of_work(seed: int) -> None:
    rng = random.Random(seed)
    endings = ["end", "sleep"] if seed % 2 else ["end", "sleep", "raise", "unstorable"]
    chains = {
        name: [*rng.choices(["send", "slow", "flaky", "child"], k=rng.randrange(4)), rng.choice(endings)]
        for name in "ab"
    }
    reached.clear()

    async def main() -> None:
        async with cluster(3, hosts=[__name__]) as c:
            await c.degrade_store(delay=rng.choice([0, 0.2]))
            session = FakeSession()
            for name, actions in chains.items():
                await c.send(session, c.ref(Link, name).work, name, actions)
            await session.commit()
            if rng.random() < 0.5:
                await asyncio.sleep(rng.uniform(0, 2))
                await c.kill(rng.randrange(3))

            if any(actions[-1] in ("raise", "unstorable") for actions in chains.values()):
                with pytest.raises(AssertionError, match=r"has raised|cannot be stored"):
                    await wait_for_sent_work(c, within=300)
            else:
                await wait_for_sent_work(c, within=300)
            assert reached == {(name, left) for name, actions in chains.items() for left in range(len(actions))}

    run(main, seed)


@simulated
async def test_a_handler_that_raises_is_named_during_and_after_its_retries() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        session = FakeSession()
        await c.send(session, c.ref(Link, 1).refuse)
        await session.commit()
        with pytest.raises(TimeoutError, match=r"Link\[1\].refuse: .*refused"):
            await wait_for_sent_work(c, within=1)
        with pytest.raises(AssertionError, match=r"Link\[1\].refuse: .*refused"):
            await wait_for_sent_work(c)


@simulated
async def test_a_member_that_was_left_out_is_named() -> None:
    async with cluster(2, hosts=[__name__]) as c:
        with pytest.raises(TimeoutError, match=f"{c.node(1).id} may have work"):
            await c.node(0).run(lambda node: wait_for_sent_work(node, within=1))


async def test_a_node_must_be_running() -> None:
    with pytest.raises(NodeStopped, match="needs a running node"):
        await wait_for_sent_work(Node(discovery=[]))


async def test_a_fake_session_lists_its_messages_until_it_ends(ringcast_node: Node) -> None:
    session = FakeSession()
    other = ringcast_node.ref(Link, 2)
    await ringcast_node.send(session, ringcast_node.ref(Link, 1).refuse, other=other)
    [message] = await sent_messages(session)
    assert (message.actor, message.key, message.handler) == ("sent_work.Link", 1, "refuse")
    assert message.kwargs == {"other": other}

    await session.close()
    assert await sent_messages(session) == []
    with pytest.raises(TypeError, match="not a Node"):
        sent_messages(ringcast_node)


async def test_a_test_database_is_created_once(tmp_path: Path) -> None:
    address = f"sqlite:///{tmp_path / 'test.db'}"
    done = await invoke("store", "init", f"--store={address}", "--json")
    assert json.loads(done.stdout) == {"store": address, "created": True}
    assert init_store(address) is False
    with pytest.raises(ConfigError, match="only inside a node"):
        init_store("memory:")
