"""A task uses its worker's own environment and generators, under whatever name it knows them."""

from __future__ import annotations

import os
import pickle
from collections.abc import Iterator
from typing import Any, cast

import cloudpickle
import pytest

from ringcast import Executor
from ringcast.runtime.workers.packing.packer import Packer
from ringcast.runtime.workers.storage.files import Files
from tests.unit.runtime.tasks.machines import machine, script


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Executor]:
    with machine(tmp_path_factory.mktemp("far"), DATABASE="of the node") as far, far.executor() as executor:
        yield executor


@pytest.mark.parametrize(
    "text",
    [
        "from random import random as draw",
        "from random import gauss as draw",
        "from numpy.random import rand as draw",
        "from secrets import randbits\ndef draw(): return randbits(64)",
        "from random import random\ndef draw(source=random): return source()",
    ],
)
def test_tasks_draw_different_numbers(pool: Executor, text: str) -> None:
    names = script(f"{text}\ndef run(): return draw()")
    assert len({pool.submit(names[name]).result() for name in ("run", "draw") for _ in range(4)}) == 8


def test_a_generator_that_is_an_argument_is_copied(pool: Executor) -> None:
    names = script("import random\nown = random.Random(1)")
    assert pool.submit(names["own"].random).result() == names["own"].random()


@pytest.mark.parametrize(
    "text",
    [
        "from os import environ\ndef read(): return environ['DATABASE']",
        pytest.param(
            "from os import environb\ndef read(): return environb[b'DATABASE'].decode()",
            marks=pytest.mark.skipif(not os.supports_bytes_environ, reason="Windows has no environb"),
        ),
        "import os\nget = os.environ.get\ndef read(): return get('DATABASE')",
        "import os\nclass Settings:\n  source = os.environ\ndef read(): return Settings.source['DATABASE']",
    ],
)
def test_the_environment_stays_on_its_machine(pool: Executor, text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DATABASE", "of the submitter")
    read = script(text)["read"]
    assert pool.submit(read).result() == "of the node"
    assert b"of the submitter" not in Packer("node", Files([]), slice).pack(read)
    assert pool._max_workers, "Dask reads this, and then pickles its tasks itself"
    pickled = cast("Any", cloudpickle).dumps(read)
    assert b"of the submitter" not in pickled
    assert pickle.loads(pickled)() == "of the submitter"


@pytest.mark.slow
@pytest.mark.thorough
def test_a_returned_environment_is_the_workers(pool: Executor) -> None:
    assert pool.submit(lambda: [os.environ]).result()[0]["DATABASE"] == "of the node"
