"""A reply that waits for a shared commit shows the state as of its own turn."""

from __future__ import annotations

import asyncio

from ringcast import DurableActor, Node, handler
from ringcast.runtime.stores import MemoryStore


class Guestbook(DurableActor[list[int]], name="test.HeldGuestbook"):
    async def open(self) -> None:
        self.state.append(0)
        await asyncio.sleep(0)  # so that the calls behind it wait in the mailbox

    @handler(shares_commit=True)
    async def sign(self, guest: int) -> list[int]:
        self.state.append(guest)
        return self.state


async def test_a_later_turn_does_not_change_the_result_of_an_earlier_one() -> None:
    async with Node(discovery=[], hosts=[__name__], store=MemoryStore("held")) as node:
        book = node.ref(Guestbook, 0)
        _, *pages = await asyncio.gather(book.open(), book.sign(1), book.sign(2), book.sign(3))
        assert pages == [[0, 1], [0, 1, 2], [0, 1, 2, 3]]
