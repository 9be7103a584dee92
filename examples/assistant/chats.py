"""One `Chat` for each conversation."""

from collections.abc import AsyncIterator
from dataclasses import dataclass, field

from ringcast import DurableActor, StepInterrupted, handler, provided, stored_list

from .accounts import Account
from .models import LanguageModel, Message
from .tools import MAIL, send_mail


@dataclass
class Settings:
    owner: str = "guest"
    unanswered: list[int] = field(default_factory=list[int])  # the numbers of questions


class Chat(DurableActor[Settings], name="assistant.Chat"):
    model = provided(LanguageModel)
    history = stored_list(Message)

    def __init__(self) -> None:
        self.drafts: dict[int, str] = {}  # not saved: after a crash, the model is asked again

    async def ask(self, text: str) -> int:
        number = await self.history.count()
        await self.history.append(Message("user", text))
        self.state.unanswered.append(number)
        await self.context.send(self.answer, number)
        return number

    @handler(resumable=True, timeout=300)
    async def answer(self, number: int) -> None:
        async def think() -> str:  # a function holds no turn, so the chat answers other calls meanwhile
            self.drafts[number] = ""
            async for token in self.model.stream(await self.history.last(50)):
                async with self.context.turn():  # after each turn, `follow` looks again
                    self.drafts[number] += token
            return self.drafts[number]

        step = self.context.step
        try:
            text = await step("think", think, tries=3)
            if text.startswith(MAIL):
                try:
                    text += "\n" + await step("mail", send_mail, text.removeprefix(MAIL), once=True)
                except StepInterrupted:
                    text += "\nThe mail may or may not have been sent."
        except Exception as error:  # the model has failed, or `interrupt` was called
            await step("close", self._close, number, self.drafts.get(number, ""), str(error))
        else:
            await step("close", self._close, number, text, None)

    async def _close(self, number: int, text: str, error: str | None) -> None:
        await self.history.append(Message("assistant", text, number, error))
        await self.context.send(self.context.ref(Account, self.state.owner).charge, len(text.split()))
        self.state.unanswered.remove(number)
        self.drafts.pop(number, None)

    @handler(read_only=True, timeout=300)
    async def follow(self, number: int) -> AsyncIterator[Message]:
        shown = ""  # each item is the whole answer so far

        def has_news() -> bool:
            return number not in self.state.unanswered or self.drafts.get(number, "") != shown

        while await self.context.until(has_news) and number in self.state.unanswered:
            yield Message("assistant", shown := self.drafts.get(number, ""), number)
        for message in await self.history.last(50):
            if message.question == number:
                yield message

    async def interrupt(self) -> int:
        return self.context.cancel(self.answer)

    @handler(read_only=True)
    async def recent(self) -> list[Message]:
        return await self.history.last(50) + [Message("draft", "", number) for number in self.state.unanswered]
