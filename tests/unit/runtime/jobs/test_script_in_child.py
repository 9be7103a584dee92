"""A script that is run again by a child of multiprocessing, and then imported, as under uvicorn's reload."""

import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = """
import asyncio, multiprocessing, os
from ringcast import Node, job

@job
async def mail() -> str:
    return "sent"

async def send():
    async with Node(discovery=[], secret=os.urandom(32), store="memory:") as node:
        print(mail.name, await (await node.enqueue(mail)).result())

def serve():
    import main
    asyncio.run(main.send())

if __name__ == "__main__":
    child = multiprocessing.get_context("spawn").Process(target=serve)
    child.start()
    child.join()
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["async def", "def"])
def test_its_job_needs_no_name(tmp_path: Path, kind: str) -> None:
    (tmp_path / "main.py").write_text(SCRIPT.replace("async def mail", f"{kind} mail"))
    done = subprocess.run([sys.executable, "main.py"], cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert done.stdout == "main:mail sent\n", done.stderr
