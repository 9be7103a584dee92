"""Pykka's side: ``with_pykka local``. It runs in Pykka's environment. Pykka has no remote calls.

It uses plain messages, which are faster than proxies. The caller blocks, so no event loop is involved in a call.
"""

import pykka
import uvloop

from .order import price
from .worker import Load, serve


class Till(pykka.ThreadingActor):
    def on_receive(self, cents):
        return price(cents) if cents else 0


async def main():
    till = Till.start()

    async def plain(cents):
        return till.ask(cents)

    async def first(cents):
        return Till.start().ask(cents)

    await serve({"plain": Load([plain]), "first": Load([first])})


if __name__ == "__main__":
    uvloop.run(main())
