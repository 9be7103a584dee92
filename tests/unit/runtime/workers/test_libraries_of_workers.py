"""What a node imports for the results and errors of its workers, and what their own child processes can import."""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import pickle
import subprocess
import sys
import threading
import uuid
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from structlog.testing import capture_logs

from ringcast import Actor, Node, NodeConfig, RemoteError, props, register
from ringcast.actors.pickler import dumps
from tests.unit.runtime.codec.samples import make_codec
from tests.unit.runtime.places import REMOTE, a_place, eventually, new_cluster, raised

LIBRARY = """
import threading
importing_thread = threading.current_thread()

class DeviceError(RuntimeError): ...

class OutOfMemory(DeviceError):
    def __init__(self, size):
        super().__init__(f"no room for {size}")
        self.size = size

class Detailed(RuntimeError):
    @property
    def advice(self):
        return "try less"

class Value: ...
"""


@pytest.fixture
def library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """The name of an installed module that this process has not imported."""
    name = f"library_{uuid.uuid4().hex[:8]}"
    folder = tmp_path / "site-packages"
    folder.mkdir()
    (folder / f"{name}.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(folder)  # pyright: ignore[reportUnknownMemberType]
    yield name
    sys.modules.pop(name, None)


def use(library: str, what: str) -> object:
    module = importlib.import_module(library)
    match what:
        case "bare":
            raise module.OutOfMemory(7)
        case "nested":
            raise ExceptionGroup("all", [module.OutOfMemory(7)]) from module.DeviceError("why")
        case "detailed":
            raise module.Detailed
        case _:
            return module.Value()


class LibraryUser(Actor, restart_on=(RuntimeError,)):
    async def on_start(self) -> None:
        self.process = await self.context.isolate(dict)
        self.life = uuid.uuid4()

    async def use(self, library: str, what: str) -> object:
        return await self.process.call(lambda _: use(library, what))

    async def current_life(self) -> uuid.UUID:
        return self.life


def a_node() -> Node:
    return Node(cluster=new_cluster(), discovery=[], config=NodeConfig(task_slots=1))


async def outcome(node: Node, way: str, library: str, what: str) -> Any:
    match way:
        case "submit":
            return await node.submit(use, library, what)
        case "map":
            return (await node.map(lambda one: use(library, one), [what] * 3))[2]
        case "executor":
            return await asyncio.wrap_future(node.executor().submit(use, library, what))
        case "kept":
            return await (await node.tasks(keep=True).submit(use, library, what))
        case _:
            return await (await node.spawn(props(LibraryUser))).use(library, what)


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("way", ["submit", "map", "executor", "kept", "isolated"])
@pytest.mark.parametrize("what", ["value", "detailed"])
async def test_what_needs_its_class_is_imported_in_a_thread(library: str, way: str, what: str) -> None:
    async with a_node() as node:
        [result] = await asyncio.gather(outcome(node, way, library, what), return_exceptions=True)
    module = sys.modules[library]
    assert type(result) is (module.Value if what == "value" else module.Detailed)
    assert module.importing_thread is not threading.current_thread()


class Reporter(Actor, isolated=True):
    async def report(self, library: str) -> None:
        self.context.log.error("it has failed", exc_info=importlib.import_module(library).Detailed())


@pytest.mark.slow
async def test_an_error_that_an_isolated_actor_logs_is_imported_in_a_thread(library: str) -> None:
    async with a_node() as node:
        with capture_logs() as lines:
            await node.ref(Reporter, 1).report(library)
            await eventually(lambda: any(line["event"] == "it has failed" for line in lines))
    module = sys.modules[library]
    assert [type(line["exc_info"]) for line in lines if line["event"] == "it has failed"] == [module.Detailed]
    assert module.importing_thread is not threading.current_thread()


async def test_a_bare_error_imports_nothing_and_is_sent_on_as_itself(library: str) -> None:
    async with a_node() as node:
        error: Any = await raised(node.submit(use, library, "bare"))
        group: Any = await raised(node.submit(use, library, "nested"))
        assert library not in sys.modules
        assert isinstance(error, RuntimeError)
        assert (type(error).__name__, str(error), vars(error)["size"]) == ("OutOfMemory", "no room for 7", 7)
        assert type(group.exceptions[0]) is type(error)
        assert isinstance(error, type(group.__cause__))

        codec = make_codec(allow_pickle=True)
        packed, stored, pickles = codec.pack(error), make_codec().pack(error), [dumps(error), pickle.dumps(type(error))]
        module = importlib.import_module(library)
        assert type(codec.unpack(packed)) is type(make_codec().unpack(stored)) is module.OutOfMemory
        assert type(pickle.loads(pickles[0])) is pickle.loads(pickles[1]) is module.OutOfMemory
        with pytest.raises(module.OutOfMemory):
            await node.submit(use, library, "bare")


def test_only_a_member_gets_a_stand_in_for_an_error_in_a_message(library: str) -> None:
    packed = make_codec(allow_pickle=True).pack(importlib.import_module(library).OutOfMemory(7))
    del sys.modules[library]
    with pytest.raises(Exception, match="is not known here"):
        make_codec().unpack(packed)
    assert isinstance(make_codec(allow_pickle=True).unpack(packed), RuntimeError)
    assert library not in sys.modules


@pytest.mark.slow
@pytest.mark.thorough
async def test_restart_on_and_retry_on_match_a_stand_in(library: str, tmp_path: Path) -> None:
    def fail_once() -> str:
        with contextlib.suppress(FileExistsError):
            (tmp_path / "tried").mkdir()
            use(library, "bare")
        return "second attempt"

    async with a_place(REMOTE) as place:
        user = place.node.ref(LibraryUser, 0)
        first = await user.current_life()
        with pytest.raises(RuntimeError, match="no room"):
            await user.use(library, "bare")
        assert await user.current_life() != first
        assert await place.node.tasks(retry_on=(RuntimeError,)).submit(fail_once) == "second attempt"
    assert library not in sys.modules


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 15), reason="needs Python 3.15")
async def test_an_error_of_a_lazily_imported_library_is_its_own(library: str) -> None:
    names: dict[str, Any] = {"__name__": "lazy_user"}
    exec(f"lazy import {library}\ndef caught(): return {library}.OutOfMemory", names)
    async with a_node() as node:
        error = await raised(node.submit(use, library, "bare"))
    assert type(error) is names["caught"]()


@pytest.mark.slow
async def test_an_error_of_a_library_that_the_node_lacks_is_a_remote_error(library: str, tmp_path: Path) -> None:
    folder = sys.path.pop(0)

    def use_hidden() -> None:
        sys.path.append(folder)
        use(library, "bare")

    async with a_node() as node:
        assert type(await raised(node.submit(use_hidden))) is RemoteError


class Handle:
    def __init__(self, place: str) -> None:
        self.place = place


def handle_from(_: object) -> Handle:
    return Handle("moved")


register(Handle, name="tests.Handle", dump=lambda handle: None, load=handle_from)


async def test_a_registration_applies_to_the_arguments_and_results_of_tasks() -> None:
    async with a_node() as node:
        assert await node.submit(getattr, Handle("here"), "place") == "moved"
        assert (await node.submit(Handle, "there")).place == "moved"


def test_a_module_of_its_own_class_is_pickled_by_name(monkeypatch: pytest.MonkeyPatch) -> None:
    class Settings(ModuleType): ...

    settings = Settings("settings_of_a_library")
    monkeypatch.setitem(sys.modules, settings.__name__, settings)
    assert pickle.loads(dumps(settings)) is settings


SUBMITTER = """
import multiprocessing, sys
from ringcast import Node, NodeConfig, Seeds, run
import photos

FACTOR = 1

class ScriptPhotos:
    def __getitem__(self, index):
        return index * FACTOR

def read_with_factor(dataset, queue):
    global FACTOR
    FACTOR = 3
    photos.read(dataset, queue)

def train(method, target, dataset):
    context = multiprocessing.get_context(method)
    queue = context.SimpleQueue()
    child = context.Process(target=target, args=(dataset, queue))
    child.start()
    child.join()
    return child.exitcode or queue.get()

async def main(cluster, address):
    options = dict(cluster=cluster, discovery=[Seeds([address])], bootstrap="join", listen="127.0.0.1:0")
    async with Node(config=NodeConfig(profile="wan", task_slots=0), **options) as node:
        for method in None, "spawn":
            print(await node.submit(train, method, photos.read, photos.Photos()))
            print(await node.submit(train, method, read_with_factor, ScriptPhotos()))

run(main(*sys.argv[1:]))
"""

PHOTOS = """
class Photos:
    def __getitem__(self, index):
        return index * 2

def read(dataset, queue):
    queue.put(sum(dataset[index] for index in range(10)))
"""


@pytest.mark.slow
@pytest.mark.thorough
async def test_the_children_of_a_task_have_its_modules_and_its_script(tmp_path: Path) -> None:
    (tmp_path / "photos.py").write_text(PHOTOS)
    (tmp_path / "submitter.py").write_text(SUBMITTER)
    config = NodeConfig(profile="wan", task_slots=1)
    async with Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], config=config) as node:
        command = [sys.executable, "submitter.py", node.cluster, node.address]
        output = await asyncio.to_thread(subprocess.check_output, command, cwd=tmp_path, text=True, timeout=300)
    assert output.split() == ["90", "135"] * 2
