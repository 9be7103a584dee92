"""A mailbox takes exactly as many messages as its class says, also while it drains."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from ringcast import Actor, handler, tell
from ringcast.runtime.activation.messages.envelope import Envelope
from ringcast.runtime.activation.messages.mailbox import Mailbox
from ringcast.testing import cluster, simulated

BOUND = 3


class Clerk(Actor, mailbox=BOUND):
    running = most_running = 0

    async def work(self) -> None:
        await asyncio.sleep(2)

    @handler(background=True)
    async def work_aside(self) -> int:
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        await asyncio.sleep(2)
        self.running -= 1
        return self.most_running


@pytest.mark.parametrize("senders", [BOUND + 1, BOUND + 4])
@simulated
async def test_a_sender_waits_exactly_while_the_mailbox_is_full(senders: int) -> None:
    async with cluster(1) as c:
        clerk = c.ref(Clerk, 1)
        await tell(clerk.work)
        await asyncio.sleep(1)  # the first message is being handled, and has left the mailbox
        tells = [asyncio.ensure_future(tell(clerk.work)) for _ in range(senders)]
        await asyncio.sleep(0.1)
        for accepted in range(BOUND, senders + 1):
            assert [told.done() for told in tells] == [True] * accepted + [False] * (senders - accepted)
            await asyncio.sleep(2)  # one turn ends, which makes room for one message


@simulated
async def test_no_more_background_calls_run_than_the_mailbox_holds() -> None:
    async with cluster(1) as c:
        clerk = c.ref(Clerk, 1)
        assert max(await asyncio.gather(*(clerk.work_aside() for _ in range(BOUND + 2)))) == BOUND


def test_a_peer_gets_credit_back_only_for_the_messages_that_have_room() -> None:
    class Undrained(Mailbox):
        def start(self) -> None:
            """Leave the messages where they are."""

    class Link:
        is_up = True

        def grant(self, message: Any, key: Any, count: int) -> None:
            raise AssertionError("credit is granted in larger batches")

    stub: Any = SimpleNamespace(bound=BOUND)  # stands for the host, the class and the message
    mailbox, link = Undrained(stub, stub, key=1), Link()
    for _ in range(BOUND + 2):
        mailbox.put(Envelope(stub), link)
    assert mailbox.unsent_credit == {link: BOUND}
    assert list(mailbox.withheld_credit or ()) == [link, link]


def test_only_the_credit_of_senders_that_have_gone_is_forgotten() -> None:
    class Link:
        def __init__(self) -> None:
            self.is_up = True

        def grant(self, message: Any, key: Any, count: int) -> None:
            raise AssertionError("credit is granted in larger batches")

    stub: Any = SimpleNamespace()  # stands for the host, the class and the message
    mailbox = Mailbox(stub, stub, key=1)
    staying = [Link() for _ in range(10)]
    for link in staying:
        mailbox.return_credit(link, stub)
    for _ in range(1000):
        passing = Link()
        mailbox.return_credit(passing, stub)
        passing.is_up = False
    unsent = mailbox.unsent_credit or {}
    assert [unsent[link] for link in staying] == [1] * len(staying)
    assert len(unsent) <= 2 * len(staying)
