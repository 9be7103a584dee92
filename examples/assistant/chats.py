"""The actors: one `Chat` for each conversation, and one `Account` for each user."""

from collections.abc import AsyncIterator
from dataclasses import dataclass

from ringcast import DurableActor, handler, provided, stored_list

from .models import LanguageModel, Message


class Account(DurableActor[int], name="assistant.Account"):
    async def charge(self, tokens: int) -> None:
        self.state += tokens

    @handler(read_only=True)
    async def used(self) -> int:
        return self.state


@dataclass
class Settings:
    owner: str = "guest"


class Chat(DurableActor[Settings], name="assistant.Chat"):
    model = provided(LanguageModel)
    history = stored_list(Message)

    @handler(background=True, timeout=300)
    async def reply(self, text: str) -> AsyncIterator[str]:
        async with self.context.turn():
            await self.history.append(Message("user", text))
            recent = await self.history.last(50)
        parts: list[str] = []
        try:
            async for token in self.model.stream(recent):
                parts.append(token)
                yield token
        finally:
            async with self.context.turn():
                await self.history.append(Message("assistant", "".join(parts)))
                await self.context.send(self.context.ref(Account, self.state.owner).charge, len(parts))

    async def interrupt(self) -> int:
        return self.context.cancel(self.reply)

    @handler(read_only=True)
    async def recent(self) -> list[Message]:
        return await self.history.last(50)
