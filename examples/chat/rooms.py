"""The room. It only keeps the history: who is online belongs to the sockets, and is a presence."""

import os
from dataclasses import dataclass

from ringcast import DurableActor, handler, stored_list

LINES_KEPT = 1000


@dataclass
class Line:
    id: str
    """Chosen by the author's page, which sends the line again until it hears that this id is stored."""
    author: str
    text: str


@dataclass
class User:
    name: str
    typing: bool = False


class Room(DurableActor[None], name="chat.Room"):
    history = stored_list(Line, followed=True)

    @handler(shares_commit=True)
    async def say(self, line: Line) -> None:
        await self.history.append(line)
        await self.history.trim(keep=LINES_KEPT)

    @handler(read_only=True)
    async def pid(self) -> int:
        return os.getpid()
