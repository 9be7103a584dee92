"""Jobs and isolated objects run from each kind of program, and never execute the user's script again."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

DEFINITIONS = """
import dataclasses, os, ringcast

@dataclasses.dataclass
class Counter:
    total: int

    def add(self, number):
        print("adding", number)
        self.total += number
        return self, os.getpid()

@ringcast.job(name="app.double")
def double(number):
    print("doubling", number)
    return 2 * number, os.getpid()

class Owner(ringcast.DurableActor[int], name="app.Owner"):
    async def on_start(self):
        self.counter = await self.context.isolate(Counter, 20)

    @ringcast.handler(resumable=True)
    async def both(self):
        total, first = await self.context.step("add", self._add)
        doubled, second = await self.context.step("double", double, total)
        return f"result {doubled} from {len({first, second, os.getpid()})} processes"

    async def _add(self):
        counter, pid = await self.counter.call(Counter.add, 1)
        assert type(counter) is Counter
        return counter.total, pid
"""

EXPECTED = ["adding 1", "doubling 21", "result 42 from 3 processes"]

SCRIPT = """
async def main():
    async with ringcast.Node() as node:
        print(await node.ref(Owner, 1).both())

print("the script runs", flush=True)
ringcast.run(main())
"""

WEB = """
import contextlib, fastapi
node = ringcast.Node()

@contextlib.asynccontextmanager
async def lifespan(app):
    async with node.lifespan(app):
        print(await node.ref(Owner, 1).both(), flush=True)
        yield

app = fastapi.FastAPI(lifespan=lifespan)
"""

SERVICE = """
class Starter(ringcast.Actor):
    async def on_start(self):
        print(await self.context.ref(Owner, 1).both(), flush=True)

class Root(ringcast.Supervisor):
    def children(self):
        return [ringcast.ChildSpec(ringcast.props(Starter), name="starter")]
"""


def start(folder: Path, text: str, *arguments: str) -> subprocess.Popen[str]:
    (folder / "app.py").write_text(DEFINITIONS + text)
    variables = {"RINGCAST_CLUSTER": new_cluster(), "RINGCAST_STORE": "memory:", "RINGCAST_DISCOVERY": "none"}
    command = [sys.executable, *arguments]
    return subprocess.Popen(command, cwd=folder, env=os.environ | variables, stdout=subprocess.PIPE, text=True)


def test_a_script_without_a_guard(tmp_path: Path) -> None:
    with start(tmp_path, SCRIPT, "app.py") as script:
        assert script.communicate()[0].splitlines() == ["the script runs", *EXPECTED]
    assert script.returncode == 0


@pytest.mark.parametrize(
    ("text", "command"),
    [(WEB, "uvicorn app:app --port 0"), (SERVICE, "ringcast up app --supervise app:Root")],
    ids=["uvicorn", "up"],
)
def test_a_server(tmp_path: Path, text: str, command: str) -> None:
    lines: list[str] = []
    with start(tmp_path, text, "-m", *command.split()) as server:
        try:
            assert server.stdout is not None
            for line in server.stdout:
                lines.append(line.strip())
                if line.startswith("result"):
                    break
        finally:
            server.terminate()
            server.communicate()
    assert [line for line in lines if line in EXPECTED] == EXPECTED


def test_a_notebook(tmp_path: Path) -> None:
    kernels = pytest.importorskip("jupyter_client.manager")
    pytest.importorskip("ipykernel")
    cells = [
        f"import ringcast; node = ringcast.Node(cluster={new_cluster()!r}, discovery=[], store='memory:')",
        "await node.start()",
        DEFINITIONS,
        "print(await node.ref(Owner, 1).both())",
        DEFINITIONS.replace("2 * number", "3 * number"),
        "print((await (await node.enqueue(double, 5)).result())[0])",
        "await node.leave()",
    ]
    printed: list[str] = []

    def collect(message: dict[str, dict[str, str]]) -> None:
        if message["content"].get("name") == "stdout":
            printed.append(message["content"]["text"])

    with kernels.run_kernel(cwd=str(tmp_path)) as kernel:
        for cell in cells:
            reply = kernel.execute_interactive(cell, output_hook=collect, timeout=120)["content"]
            assert reply["status"] == "ok", reply
    assert "".join(printed).splitlines() == [*EXPECTED, "doubling 5", "15"]
