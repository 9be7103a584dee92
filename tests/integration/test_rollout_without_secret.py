"""A service of the release before, which has a generated secret, is replaced by this release."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from tests.released.check import CHECKOUT, RELEASES, extract

pytestmark = pytest.mark.slow

SERVICE = """
import asyncio, sys
from ringcast import Actor, DurableActor, Node, NodeConfig, StoreError, run

class Tally(DurableActor[int], name="Tally"):
    async def add(self) -> int:
        self.state += 1
        return self.state

class Dial(Actor, name="Dial"):
    async def add(self) -> int:
        count = await self.context.last_checkpoint(0) + 1
        await self.context.checkpoint(count)
        return count

async def main():
    async with Node(config=NodeConfig(task_slots=0, profile="wan")) as node:
        while members := await asyncio.to_thread(sys.stdin.readline):
            await node.wait_for_members(int(members), 60)
            try:
                print(await node.ref(Tally, 1).add(), await node.ref(Dial, 1).add(), flush=True)
            except StoreError as error:
                print(error, flush=True)

run(main())
"""


@pytest.fixture(scope="module")
def before(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return extract(RELEASES[-1], tmp_path_factory.mktemp("release"))


@contextlib.contextmanager
def service(source: Path, folder: Path, **variables: str) -> Generator[Callable[[int], str]]:
    """Run a node. Yield a function that waits for so many members, and returns the new counts or the error."""
    folder.mkdir(exist_ok=True)
    (folder / "main.py").write_text(SERVICE)
    environment = {name: value for name, value in os.environ.items() if name != "RINGCAST_GROUP"} | variables
    environment |= {"PYTHONPATH": str(source / "editable"), "XDG_DATA_HOME": str(folder.parent / "data")}
    pipe = subprocess.PIPE
    command = [sys.executable, "main.py"]
    with subprocess.Popen(command, cwd=folder, env=environment, stdin=pipe, stdout=pipe, text=True) as process:

        def add(members: int) -> str:
            assert process.stdin is not None
            assert process.stdout is not None
            print(members, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        yield add


@pytest.mark.parametrize("named", ["RINGCAST_STORE", "RINGCAST_CLUSTER"])
def test_a_service_that_names_something_meets_its_next_release(before: Path, tmp_path: Path, named: str) -> None:
    variables = {named: f"sqlite:///{tmp_path}/shop.db" if named == "RINGCAST_STORE" else "shop"}
    with contextlib.ExitStack() as old_release:
        old = old_release.enter_context(service(before, tmp_path / "old", **variables))
        assert old(1) == "1 1"
        with service(CHECKOUT, tmp_path / "new", **variables) as new:
            assert (new(2), old(2)) == ("2 2", "3 3")
            old_release.close()
            assert new(1) == "4 4"
            with service(before, tmp_path / "old", **variables) as rolled_back:
                assert rolled_back(2) == "5 5"


def test_on_the_default_store_a_project_meets_its_next_release(before: Path, tmp_path: Path) -> None:
    folder = tmp_path / "shop"
    with contextlib.ExitStack() as old_release:
        old = old_release.enter_context(service(before, folder))
        assert old(1) == "1 1"
        with service(CHECKOUT, folder) as new:
            assert (new(2), old(2)) == ("2 2", "3 3")
            old_release.close()
            assert new(1) == "4 4"
            with service(before, folder) as rolled_back:
                assert rolled_back(2) == "5 5"


@pytest.mark.parametrize("store", ["sqlite:///shop.db", "sqlite:///{tmp_path}/shop.db"])
def test_a_service_on_a_file_keeps_its_data_if_it_stops_between_releases(
    before: Path, tmp_path: Path, store: str
) -> None:
    for count, source in enumerate([before, CHECKOUT, before, CHECKOUT], 1):
        with service(source, tmp_path / "shop", RINGCAST_STORE=store.format(tmp_path=tmp_path)) as add:
            assert add(1) == f"{count} {count}"
