"""The imitation is in force, in child processes too, and a fork is silent under it."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]

LOOK = """
import os, selectors, socket, subprocess, sys
print(sys.platform == "darwin", selectors.DefaultSelector.__name__)
print(os.path.exists("/proc/self"), hasattr(os, "pidfd_open"))
"""

FORKING = """
import asyncio, os, sys, threading, ringcast

class Cart(ringcast.Actor, name="Cart", expose=True):
    count = 0

    async def add(self) -> int:
        self.count += 1
        return self.count

def fork(child):
    if os.fork() == 0:
        child()
        os._exit(0)
    assert os.wait()[1] == 0

def shop(node):
    with ringcast.connect(node.address, cluster=node.cluster) as shop:
        cart = shop.ref(Cart, "ann")
        shop.call(cart.add)
        fork(lambda: shop.call(cart.add))
        print(shop.call(cart.add))

async def main():
    async with ringcast.Node(cluster=f"fork-{os.getpid()}", discovery=[]) as node:
        await asyncio.to_thread(shop, node)
        loop = asyncio.get_running_loop()
        fork(lambda: loop.remove_reader(loop._ssock))  # as closing the loop does
        print(await node.ref(Cart, "ann").add())

asyncio.run(main())
"""


def on_macos(*arguments: str) -> tuple[str, str]:
    if sys.platform != "linux":
        pytest.skip("the imitation is made of Linux")
    command = [sys.executable, "-m", "tests.platforms.macos", "-W", "ignore::DeprecationWarning", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)
    return done.stdout, done.stderr


@pytest.mark.thorough
def test_a_child_process_is_on_macos_too() -> None:
    program = f"{LOOK}\nsys.stdout.flush(); subprocess.run([sys.executable, '-c', {LOOK!r}])"
    assert on_macos("-c", program) == ("True KqueueSelector\nFalse False\n" * 2, "")


@pytest.mark.smoke
def test_a_process_with_a_node_and_a_client_forks_silently(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RINGCAST_LOG", "error")
    (tmp_path / "shop.py").write_text(FORKING)
    assert on_macos(str(tmp_path / "shop.py")) == ("3\n4\n", "")
