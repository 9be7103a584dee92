"""A client outside the cluster, limited by its credential and by the handlers that the class exposes.

    python examples/client.py

Expect one accepted order and two refusals: one handler is not exposed, and the credential does not allow the other. On
several machines the steps are the same: run ``ringcast secret new``, start the nodes with the secret, and run
``ringcast secret issue`` for each client.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from ringcast import Actor, Client, Node, NotAllowed, handler, run

COMMAND = [sys.executable, "-m", "ringcast", "secret"]


class Cart(Actor, expose=True):
    """Open to clients, `empty` excepted."""

    def __init__(self) -> None:
        self._items: list[str] = []

    async def add(self, item: str) -> int:
        self._items.append(item)
        self.context.log.info("added", item=item, by=str(self.context.caller))
        return len(self._items)

    @handler(read_only=True)
    async def items(self) -> list[str]:
        return self._items

    @handler(expose=False)
    async def empty(self) -> None:
        self._items.clear()


async def shop(secret: str) -> None:
    """Run a node, in a process of its own, until that is ended."""
    async with Node(cluster="shop", secret=secret, listen="127.0.0.1:0", discovery=[]) as node:
        print(node.address, flush=True)
        await node.serve_forever()


async def customer(address: str, credential: Path) -> None:
    async with Client([address], credential=credential) as client:
        cart = client.ref(Cart, "ann")
        print("items in the cart:", await cart.add("tea"))
        for call in (cart.empty(), cart.items()):
            try:
                await call
            except NotAllowed as error:
                print("refused:", error)


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        secret = str(folder / "secret")
        credential = folder / "web.credential"
        subprocess.run([*COMMAND, "new", secret], check=True, stdout=subprocess.DEVNULL)
        issue = ["issue", "--role", "client", "--name", "web", "--allow", "Cart.add", "--allow", "Cart.empty"]
        issue += ["--cluster", "shop", "--secret", secret, "--out", str(credential)]
        subprocess.run([*COMMAND, *issue], check=True, stdout=subprocess.DEVNULL)
        with subprocess.Popen([sys.executable, __file__, secret], stdout=subprocess.PIPE, text=True) as process:
            try:
                assert process.stdout is not None
                run(customer(process.stdout.readline().strip(), credential))
            finally:
                process.terminate()


if __name__ == "__main__":
    run(shop(sys.argv[1])) if sys.argv[1:] else main()
