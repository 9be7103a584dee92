"""`ringcast runs` shows what a run waits for as text, and answers it."""

from __future__ import annotations

import asyncio

from ringcast import Decision, DurableActor, Node, NodeConfig, handler, start, using
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import WAIT_LIMIT, new_cluster


class Order(DurableActor[int], name="commands for approvals.Order"):
    @handler(resumable=True)
    async def refund(self) -> list[Decision]:
        return list(await asyncio.gather(self.context.approval("a", "[red]\x1b[2J\n"), self.context.approval("b")))


async def test_an_operator_sees_a_request_and_answers_it() -> None:
    cluster, config = new_cluster(), NodeConfig(task_slots=0, drain_timeout=0.5)
    async with Node(cluster=cluster, discovery=[], store="memory:", hosts=[__name__], config=config) as node:
        run = await start(using(node.ref(Order, 1), idempotency_key="r").refund)
        async with asyncio.timeout(WAIT_LIMIT):
            while len(await run.approvals()) < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        options = "--node", node.address, "--cluster", cluster, "--timeout", WAIT_LIMIT

        shown = (await invoke("runs", "show", "r", *options)).stdout
        assert "'a': waits for an approval" in shown
        assert r"""The approval 'a' asks: "[red]\u001b[2J\n""" in shown
        commands = [
            ("approve r", 1),  # two wait
            ("approve r a --value {", 2),
            ("approve r a --value 7", 0),
            ("deny r a", 1),
            ("deny r", 0),
        ]
        for words, exit_code in commands:
            assert (await invoke("runs", *words.split(), *options)).exit_code == exit_code, words
        first, second = await run.result()
        assert (first.approved, first.value, second.approved, "@" in str(second.by)) == (True, 7, False, True)
