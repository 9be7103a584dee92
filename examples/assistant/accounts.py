"""One `Account` for each user, which counts the tokens of the answers."""

from ringcast import DurableActor, handler


class Account(DurableActor[int], name="assistant.Account"):
    async def charge(self, tokens: int) -> None:
        self.state += tokens

    @handler(read_only=True)
    async def used(self) -> int:
        return self.state
