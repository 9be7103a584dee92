"""The globals of a script last between tasks as in a process pool, and follow the submitter's changes."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import Executor, NodeConfig
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks.machines import script

LOAD = "import functools, os\nPATH = 'a'\ndef read(): return PATH, os.urandom(8)\ndef load(): return read()\n"
CACHES = {
    "functools": "@functools.cache\ndef model(): return load()",
    "global": "MODEL = None\ndef model():\n  global MODEL\n  MODEL = MODEL or load()\n  return MODEL",
    "dict": "CACHE = {}\ndef model(): return CACHE.setdefault('model', load())",
    "attribute": "def model(): return vars(model).setdefault('model', load())",
    "class": "class Held:\n  it = None\ndef model():\n  Held.it = Held.it or load()\n  return Held.it",
    "closure": "def once(f):\n  kept = {}\n  return lambda: kept.setdefault(0, f())\nmodel = once(load)",
    "sentinel": "UNSET = M = object()\ndef model():\n  global M\n  M = load() if M is UNSET else M\n  return M",
}


@pytest.fixture(scope="module")
def pool() -> Iterator[Executor]:
    with Executor(cluster=new_cluster(), discovery=[], config=NodeConfig(task_slots=1)) as executor:
        yield executor


@pytest.mark.parametrize("cache", CACHES)
def test_a_model_is_loaded_once_until_the_script_changes(pool: Executor, cache: str) -> None:
    names = script(f"{LOAD}{CACHES[cache]}\ndef predict(n): return model()\ndef explain(): return model()")
    loaded = {pool.submit(names["predict"], n).result() for n in range(3)}
    loaded |= {*pool.map(names["predict"], range(3)), pool.submit(names["explain"]).result()}
    assert len(loaded) == 1
    names["PATH"] = "b"
    (changed,) = {pool.submit(names[name], *args).result() for name, args in (("explain", ()), ("predict", (1,)))}
    assert changed[0] == "b"
    exec("def read(): return 'redefined'", names)
    assert pool.submit(names["explain"]).result() == "redefined"


@pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy imports are new in Python 3.15")
@pytest.mark.parametrize(
    ("imports", "expression"),
    [
        ("lazy import shapes", "shapes.ONE"),
        ("__lazy_modules__ = ['shapes']\nimport shapes", "shapes.ONE"),
        ("lazy from shapes.square import ONE as N", "N"),
        ("lazy import shapes.square as square", "square.ONE"),
        ("lazy import shapes.square\nlazy import shapes.circle", "shapes.square.ONE * shapes.circle.ONE"),
        ("lazy import shapes.square\nshapes.ONE", "shapes.square.ONE"),
        ("lazy import shapes, no_such_module", "shapes.ONE or no_such_module.ONE"),
    ],
)
def test_a_lazy_import_is_made_by_the_worker_alone(
    pool: Executor, imports: str, expression: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    package = f"shapes_{os.urandom(4).hex()}"
    (tmp_path / package).mkdir()
    for name in ("__init__", "square", "circle"):
        (tmp_path / package / f"{name}.py").write_text("ONE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    text = f"{imports}\ndef work(): return {expression}\nclass Worker:\n  def __call__(self): return {expression}"
    names = script(text.replace("shapes", package))
    try:
        assert [pool.submit(work).result() for work in (names["work"], names["work"], names["Worker"]())] == [1, 1, 1]
        assert [name for name in sys.modules if package in name] == ([package] if "\nshapes" in imports else [])
    finally:
        sys.modules.pop(package, None)


def test_changes_that_look_alike_are_noticed(pool: Executor) -> None:
    def closure(options: list[int]) -> Any:
        return lambda: options[0]

    names = script("def work(): return sign(), option()")
    names["option"] = closure(options := [0])
    for text, value in (("-1", 0), ("-2", 0), ("-2", 1)):
        exec(f"def sign(x=1): return x * {text}", names)
        options[0] = value
        assert pool.submit(names["work"]).result() == (int(text), value)


def test_two_scripts_do_not_share_their_globals(pool: Executor) -> None:
    one, other = (script("N = 0\ndef count():\n  global N\n  N += 1\n  return N") for _ in range(2))
    assert [pool.submit(names["count"]).result() for names in (one, one, other, one)] == [1, 2, 1, 3]


@pytest.mark.parametrize("sentinel", ["object()", "[]", "Options()"])
def test_a_default_remains_identical_with_its_global(pool: Executor, sentinel: str) -> None:
    text = (
        f"class Options: pass\nNONE = {sentinel}\ndef a(x=NONE): return x is NONE\ndef b(*, x=NONE): return x is NONE"
    )
    names = script(f"{text}\ndef both(): return a() and b() and NONE is not None")
    assert all(pool.submit(names[name]).result() for name in ("a", "both", "b", "a", "both"))


def test_an_argument_is_a_copy_even_if_it_is_a_global_too(pool: Executor) -> None:
    names = script("ROWS = [1]\ndef take(rows): return len(ROWS) >= 0 and rows.pop()")
    assert [pool.submit(names["take"], names["ROWS"]).result() for _ in range(2)] == [1, 1]


def test_the_globals_of_a_kept_value_give_way_to_those_of_the_call(pool: Executor) -> None:
    names = script("A = B = 1\nclass Box:\n  def read(self): return A, B\ndef use(box): return A, box.read()[1]")
    kept = pool.put(names["Box"]())
    names["A"] = 2
    assert list(pool.map(names["use"], [kept])) == [(2, 1)]
    names["B"] = 3
    assert pool.submit(names["use"], pool.put(names["Box"]())).result() == (2, 3)


def test_what_an_initializer_sets_up_outlasts_other_changes(pool: Executor) -> None:
    text = """
import functools, os, threading
LOCK, STATE, step = None, {}, 0
@functools.cache
def model(): return os.urandom(8)
def set_up(word):
    global LOCK, ONLY_THERE
    LOCK, ONLY_THERE, STATE["model"] = threading.Lock(), word, model()
class Answer:
    def check(self): return LOCK.acquire(blocking=False) and not LOCK.release() and STATE["model"] == model()
def work(): return Answer(), Answer().check(), ONLY_THERE, step
"""
    names: dict[str, Any] = script(text)
    with pool.node.executor(initializer=names["set_up"], initargs=("word",)) as executor:
        for names["step"] in range(3):
            answer, *rest = executor.submit(names["work"]).result()
            assert (type(answer), rest) == (names["Answer"], [True, "word", names["step"]])


def test_a_cached_function_can_be_the_initializer(pool: Executor) -> None:
    names = script(f"{LOAD}{CACHES['functools']}\ndef hits(): return model() and model.cache_info().hits")
    with pool.node.executor(initializer=names["model"]) as executor:
        assert executor.submit(names["model"]).result() == executor.submit(names["model"]).result()
        assert executor.submit(names["hits"]).result() == 3


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no fork")
def test_a_task_can_pickle_the_scripts_classes_and_fork_with_its_functions(pool: Executor) -> None:
    text = """
import dataclasses, multiprocessing, pickle, warnings
@dataclasses.dataclass
class Point:
    x: int
def double(point): return Point(2 * point.x)
def work(point):
    warnings.simplefilter("ignore")
    with multiprocessing.get_context("fork").Pool(1) as inner:
        return inner.map(double, [pickle.loads(pickle.dumps(point))])
"""
    names = script(text)
    for x in (1, 2):
        assert pool.submit(names["work"], names["Point"](x)).result() == [names["Point"](2 * x)]


LAZY_SCRIPT = """
import sys
import ringcast
lazy import netrc
lazy from wave import Error

class Lamp:
    def name(self): return netrc.__name__

class Room(ringcast.Actor):
    async def look(self): return await (await self.context.isolate(Lamp)).call(Lamp.name)

@ringcast.job(name="lazy.listen")
def listen(): return Error.__name__

async def main():
    async with ringcast.Node(discovery=[], store="memory:") as node:
        print(await node.ref(Room, 1).look(), await (await node.enqueue(listen)).result())
    print({"netrc", "wave"} & sys.modules.keys())

ringcast.run(main())
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy imports are new in Python 3.15")
def test_a_job_and_an_isolated_object_can_use_a_lazy_import(tmp_path: Path) -> None:
    (tmp_path / "room.py").write_text(LAZY_SCRIPT)
    environment = os.environ | {"HOME": str(tmp_path), "XDG_DATA_HOME": str(tmp_path), "RINGCAST_LOG": "error"}
    printed = subprocess.check_output([sys.executable, "room.py"], cwd=tmp_path, env=environment, text=True)
    assert printed == "netrc Error\nset()\n"
