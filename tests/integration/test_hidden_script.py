"""A script that Python cannot import, because its folder is not on the path."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = """
import asyncio
from ringcast import Actor, Node

class Counter(Actor, name="Counter"):
    async def ping(self): ...

async def main():
    async with Node(discovery=[]) as node:
        await node.ref(Counter, 1).ping()

asyncio.run(main())
"""


TWO_PROCESSES = """
import asyncio, hashlib, sys
from dataclasses import dataclass
from ringcast import DurableActor, Node, Seeds, job

@dataclass
class Count:
    number: int = 0

class Counter(DurableActor[Count]):
    async def add(self) -> Count:
        self.state.number += 1
        return self.state

@job
def double(count: Count) -> Count:
    return Count(2 * count.number)

async def main():
    discovery = [Seeds(sys.argv[1:])] if sys.argv[1:] else []
    options = dict(secret=hashlib.sha256(__file__.encode()).digest(), store="sqlite:///" + __file__ + ".db")
    async with Node(discovery=discovery, bootstrap="join" if discovery else "auto", **options) as node:
        count = await node.ref(Counter, 1).add()
        print(count.number, flush=True)
        if not discovery:
            print((await (await node.enqueue(double, count)).result()).number, flush=True)
            second = await asyncio.create_subprocess_exec(*sys.orig_argv, node.address)
            await second.wait()

asyncio.run(main())
"""


def run_script(script: Path, flag: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, flag, script]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.parametrize("flag", ["-P", "-I"])
def test_it_runs_alone_and_shares_its_actors_with_a_second_process(tmp_path: Path, flag: str) -> None:
    (script := tmp_path / "counting.py").write_text(TWO_PROCESSES)
    done = run_script(script, flag)
    assert done.stdout.split() == ["1", "2", "2"], done.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("flag", "advice"), [("-P", "with PYTHONPATH={}"), ("-I", "without -I")])
def test_its_actor_classes_are_refused_if_a_module_has_its_name(tmp_path: Path, flag: str, advice: str) -> None:
    (script := tmp_path / "turtle.py").write_text(SCRIPT)
    done = run_script(script, flag)
    assert "ConfigError: Counter is defined in" in done.stderr
    assert advice.format(tmp_path) in done.stderr


@pytest.mark.slow
def test_it_runs_with_its_folder_on_the_path_or_its_classes_in_a_module(tmp_path: Path) -> None:
    classes, separator, program = SCRIPT.partition("async def main")
    (tmp_path / "counting.py").write_text(SCRIPT)
    (tmp_path / "counters.py").write_text(classes)
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/count.py").write_text(f"from counters import *\n{separator}{program}")
    for script in ("counting.py", "bin/count.py"):
        done = run_script(tmp_path / script, "-P", PYTHONPATH=str(tmp_path))
        assert done.returncode == 0, done.stderr
