"""Queues, kept topics and dicts across real processes."""

from __future__ import annotations

import asyncio
import importlib
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from ringcast.runtime.shared.dicts.functions import pack_functions
from tests.integration.consumers import AT_ONCE, consumers

pytestmark = pytest.mark.slow

MODULE = """
from dataclasses import dataclass

@dataclass
class Score:
    points: int = 0

def add(score, points):
    return Score(score.points + points)

def points(score):
    return score.points
"""


async def test_sigkill_of_a_publisher_a_consumer_and_the_owner_loses_nothing(tmp_path: Path) -> None:
    async with consumers(f"sqlite:///{tmp_path}/state.db", 4) as members:
        outcomes = await members.survive_kills(400, 2000)
        assert members.published
        assert all(len(seen) > 300 for seen in members.handled.values())
    assert [lost for lost, _ in outcomes.values()] == [0, 0, 0]
    assert outcomes["queue"][1] <= 2 * AT_ONCE
    assert outcomes["topic"][1] <= 2


async def test_functions_reach_a_node_that_lacks_their_module(tmp_path: Path, monkeypatch: Any) -> None:
    (tmp_path / "only_here_scores.py").write_text(MODULE)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("only_here_scores")
    async with consumers(f"sqlite:///{tmp_path}/state.db", 1) as members:
        scores: Any = members.node.dict("scores", module.Score)
        # The seed node, which has no discovery, may use the store although the other member was there first.
        await scores.get(await members.owned_by(next(iter(members.processes)), lambda key: scores._locate(key)[0]))
        results = await asyncio.gather(*(scores.update(key, module.add, key) for key in range(30)))
        assert results == [module.Score(key) for key in range(30)]
        assert await scores.reduce(module.points, sum) == await scores.reduce(module.points, sum, workers=True) == 435
        code = pack_functions(members.node._shared, scores._format, [module.points, sum], with_modules=False)
        assert len(members.node._host.codec.pack(code)) < 900, "reduce sends less than 1 KiB to a part"


SCRIPT = """
import sys, ringcast
from tests.integration.consumers import consumers

async def main():
    async with consumers(sys.argv[1], 1) as members:
        for key in range(30):
            assert await members.node.dict("scores", Score).update(key, add, 2) == Score(2)

ringcast.run(main())
"""


def test_functions_and_classes_of_a_script_reach_a_node_that_does_not_run_it(tmp_path: Path) -> None:
    root, script = Path(__file__).parents[2], tmp_path / "scores.py"
    script.write_text(f"import sys; sys.path.append({str(root)!r}){MODULE}{SCRIPT}")
    subprocess.run([sys.executable, script, f"sqlite:///{tmp_path}/state.db"], cwd=root, check=True, timeout=120)
