"""Values that 0.1.0 has packed, since which many modules have moved, and values that go to the release before."""

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

from ringcast import ActorName, Authorize, Client, DeadLetter, Dns, Node, Seeds, Zeroconf
from ringcast.actors.naming import import_class, wire_name
from ringcast.legacy.class_paths import CURRENT_NAMES
from ringcast.runtime.codec.error_parts import put_together_error
from ringcast.runtime.stores import Reply, Store
from tests.released.check import RELEASES
from tests.unit.runtime.codec.samples import ROOT, make_codec

PACKED = {
    name: bytes.fromhex(data)
    for name, data in json.loads(Path(__file__).with_name("packed_by_0_1_0.json").read_text()).items()
}
"""The output of 0.1.0's `Codec.pack`."""


# The adapters need their agent libraries, which quick tests may not import.
OF_ADAPTERS = [name for name in CURRENT_NAMES if name.startswith(("ringcast.langgraph", "ringcast.pydantic_ai"))]
OF_RUNTIME = [name for name in CURRENT_NAMES if name not in OF_ADAPTERS]


@pytest.mark.parametrize("name", [*OF_RUNTIME, *(pytest.param(name, marks=pytest.mark.slow) for name in OF_ADAPTERS)])
def test_a_moved_class_keeps_its_released_name(name: str) -> None:
    cls = import_class(name)
    assert cls is not None
    assert wire_name(cls) == name
    assert name.encode() in make_codec(True).pack(cls)


@pytest.mark.parametrize("names", [OF_RUNTIME, pytest.param(OF_ADAPTERS, marks=pytest.mark.slow)])
def test_moved_classes_are_found_in_a_program_that_has_named_none_of_them(names: list[str]) -> None:
    program = """if True:
        import sys
        from ringcast.actors.naming import import_class, wire_name
        assert [name for name in sys.argv[1:] if not import_class(name) or wire_name(import_class(name)) != name] == []
    """
    subprocess.run([sys.executable, "-c", program, *names], check=True, timeout=60)


def test_records_and_errors_have_the_released_bytes() -> None:
    codec = make_codec()
    records = [DeadLetter("a", "m", "why", 1.0), ActorName("shop:Cart", 1), Reply("k", b"v", 1.0)]
    assert codec.unpack(PACKED["records"]) == records
    assert codec.pack(records) == PACKED["records"]
    errors = codec.unpack(PACKED["errors"])
    assert [error.args for error in errors] == [("over",), ("often",)]
    assert codec.pack(errors) == PACKED["errors"]


def test_released_pickles_of_moved_names_load() -> None:
    expected = [ActorName, Authorize, Client, DeadLetter, Dns, Node, Seeds, Zeroconf, Store, put_together_error]
    assert make_codec(True).unpack(PACKED["pickles"]) == expected


SERVICE = """
import asyncio, sys
from ringcast import Actor, Node

class Runner(Actor):
    async def run(self, function, *args):
        return function(*args)

async def main():
    async with Node(cluster=sys.argv[1], discovery=[], labels={"runs": "yes"}) as node:
        print(node.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)

if __name__ == "__main__":
    asyncio.run(main())
"""

CALLER = """
import asyncio, collections, dataclasses, sys, types
import numpy as np
from ringcast import Actor, ActorName, Client, DeadLetter, Labels, Node, Ref, Seeds, handler, props
from service import Runner

@dataclasses.dataclass
class Job:
    size: int

async def main():
    class ByValue(Actor, mailbox=10):
        @handler(read_only=True)
        async def names(self, runner: Ref[Runner]):
            return [Node, Client, Seeds, ActorName("a", 1)]

    class Refused(Exception):
        def __init__(self, *, code):
            self.code = code

    def fail(error):
        raise error from KeyError("cause")

    async with Node(cluster=sys.argv[1], discovery=[Seeds([sys.argv[2]])], bootstrap="join", hosts=[]) as node:
        await node.wait_for_members(2, timeout=60)
        runner = node.ref(Runner, 1)
        values = [Job(1), collections.deque([DeadLetter("a", "m", "why", 1.0)]), collections.Counter("aa")]
        assert await runner.run(list, values) == values
        assert await runner.run(repr, collections.deque([Job(2)])) == "deque([Job(size=2)])"
        [seeds, table] = await runner.run(list, [Seeds(["127.0.0.1:1"]), types.SimpleNamespace(a=np.ones(99_999))])
        assert type(seeds) is Seeds and table.a.sum() == 99_999 and table.a.flags.writeable
        there = await node.spawn(props(ByValue), on=Labels(runs="yes"))
        assert await there.names(runner) == [Node, Client, Seeds, ActorName("a", 1)]
        for error in (Refused(code=1), OSError(2, "gone"), ExceptionGroup("all", [ValueError(1)])):
            [caught] = await asyncio.gather(runner.run(fail, error), return_exceptions=True)
            assert (type(caught), str(caught)) == (type(error), str(error)), caught

if __name__ == "__main__":
    asyncio.run(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize("released", ["service", "caller", "neither"])
def test_values_cross_a_mixed_cluster(released: str, tmp_path: Path) -> None:
    folders = ["ringcast", "actors", "discovery", "runtime"]
    archive = subprocess.run(["git", "archive", RELEASES[-1], *folders], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip("this checkout lacks the history of the release")
    (tmp_path / "release").mkdir()
    subprocess.run(["tar", "x"], input=archive.stdout, cwd=tmp_path / "release", check=True)
    cluster = f"mixed-{uuid.uuid4().hex[:8]}"

    def start(name: str, source: str, *args: str) -> subprocess.Popen[str]:
        (tmp_path / f"{name}.py").write_text(source)
        env = {key: value for key, value in os.environ.items() if not key.startswith("COVERAGE_")}
        env["PYTHONPATH"] = str(tmp_path / "release" if name == released else ROOT)
        command = [sys.executable, f"{name}.py", cluster, *args]
        return subprocess.Popen(
            command, cwd=tmp_path, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    with start("service", SERVICE) as service:
        assert service.stdout is not None
        with start("caller", CALLER, service.stdout.readline().strip()) as caller:
            assert caller.wait(120) == 0
