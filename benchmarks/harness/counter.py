"""A small actor, in a module of its own so that several processes can import it."""

from ringcast import Actor


class Counter(Actor):
    def __init__(self) -> None:
        self._handled = 0

    async def echo(self, message: int) -> int:
        self._handled += 1
        return message

    async def count(self) -> int:
        return self._handled
