"""What holds for devices with real processes on every platform, including Windows, which has no shared claims."""

from __future__ import annotations

import asyncio
import tempfile
from pathlib import Path

import psutil
import pytest

from ringcast import Device, Node, NodeConfig, props
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.workers.applications import imported, result_of

pytestmark = pytest.mark.slow

APPLICATION = """
import os
from ringcast import Actor, Device, job

AT_IMPORT = os.environ.get("RINGCAST_DEVICE"), os.environ.get("CUDA_VISIBLE_DEVICES")

def fit(_=None):
    return [os.getpid(), *AT_IMPORT]

@job(name="everywhere.transcribe", placement=Device("gpu"))
def transcribe():
    return fit()

class Model(Actor, name="everywhere.Model", placement=Device("gpu")):
    async def fit(self):
        return await (await self.context.isolate(object)).call(fit)
"""


async def test_each_holder_gets_the_variables_and_starts_after_the_one_before_has_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    options = {"cluster": new_cluster(), "discovery": [], "listen": "127.0.0.1:0", "store": "memory:"}
    with imported(tmp_path, APPLICATION) as app:
        async with Node(hosts=[app], devices={"gpu:7": 1}, config=NodeConfig(ask_timeout=90), **options) as node:
            tasks = node.tasks(on=Device("gpu"))
            first, second = await asyncio.gather(tasks.submit(app.fit), tasks.submit(app.fit))
            assert first == second
            assert first[1:] == ["7", "7"]

            process = psutil.Process(first[0])
            of_job = await result_of(node, app.transcribe)
            assert of_job[1:] == ["7", "7"]
            assert not process.is_running()

            process = psutil.Process(of_job[0])
            model = await node.spawn(props(app.Model))
            of_actor = await model.fit()
            assert of_actor[1:] == ["7", "7"]
            assert not process.is_running()

            process = psutil.Process(of_actor[0])
            waiting = asyncio.ensure_future(tasks.submit(app.fit))
            await node.stop(model)
            assert (await waiting)[1:] == ["7", "7"]
            assert not process.is_running()
