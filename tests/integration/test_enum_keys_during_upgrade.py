"""An enum key names one row, also on a node of the release that sent such keys as their values."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]

WALLETS = """
import asyncio, enum, sys
from ringcast import Actor, DurableActor, Node, Seeds

class Currency(str, enum.Enum):
    EUR = "eur"

class Wallet(DurableActor[int]):
    async def add(self) -> int:
        self.state += 1
        return self.state

class Teller(Actor):
    async def pay(self, wallet) -> int:
        return await wallet.add()

async def main(store, *seeds):
    options = {"discovery": [Seeds(list(seeds))], "bootstrap": "join", "hosts": []} if seeds else {"discovery": []}
    async with Node(store=store, **options) as node:
        await node.wait_for_members(len(seeds) + 1, 60)
        wallet, counts = node.ref(Wallet, Currency.EUR), []
        for add in (wallet.add, lambda: node.ref(Teller, 1).pay(wallet)):
            counts.append(await add())
            await node.stop(wallet)
        print(node.address, *counts, flush=True)
        await asyncio.to_thread(sys.stdin.read)
"""


async def test_an_older_owner_opens_the_row_that_it_wrote(tmp_path: Path) -> None:
    (old := tmp_path / "old").mkdir()
    archive = subprocess.run(["git", "-C", str(ROOT), "archive", "e849f8e"], capture_output=True)  # noqa: ASYNC221
    if archive.returncode:
        pytest.skip("the git history is not here")
    subprocess.run(["tar", "-x", "-C", str(old)], input=archive.stdout, check=True)  # noqa: ASYNC221
    (tmp_path / "wallets.py").write_text(WALLETS)
    program = "import asyncio, sys, wallets; asyncio.run(wallets.main(*sys.argv[1:]))"
    nodes: list[asyncio.subprocess.Process] = []

    async def start(package: Path, *seeds: str) -> list[str]:
        variables = {**os.environ, "PYTHONPATH": str(package), "RINGCAST_CLUSTER": tmp_path.name}
        words, pipe = ("-c", program, f"sqlite:///{tmp_path}/state.db", *seeds), asyncio.subprocess.PIPE
        node = await asyncio.create_subprocess_exec(
            sys.executable, *words, cwd=tmp_path, env=variables, stdin=pipe, stdout=pipe
        )
        nodes.append(node)
        assert node.stdout is not None
        return (await node.stdout.readline()).decode().split()

    try:
        address, *counts = await start(old)
        assert counts + (await start(ROOT, address))[1:] == ["1", "2", "3", "4"]
    finally:
        for node in nodes:
            node.kill()
            await node.communicate(b"")
