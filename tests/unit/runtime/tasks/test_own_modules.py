"""The application's own modules reach a machine that lacks them, or has other versions of them."""

from __future__ import annotations

import importlib
import sys
import traceback
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from ringcast import CodecError, Executor
from ringcast.runtime.workers.application import sources
from tests.unit.runtime.tasks.machines import Machine, machine, script


class Project:
    """A folder on the import path of this process only."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def write(self, **files: str) -> None:
        """Write modules; ``a__b`` stands for ``a/b.py``, and ``a__init`` for ``a/__init__.py``."""
        for name, text in files.items():
            path = self.folder / f"{name.replace('__', '/').replace('/init', '/__init__')}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text, "utf-8")
        importlib.invalidate_caches()

    def load(self, **files: str) -> Any:
        """Write modules, and import or reload the first."""
        self.write(**files)
        name = next(iter(files)).removesuffix("__init").replace("__", ".")
        return importlib.reload(sys.modules[name]) if name in sys.modules else importlib.import_module(name)


@pytest.fixture(scope="module")
def far(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Machine]:
    with machine(tmp_path_factory.mktemp("far"), TOKEN="of the node") as made:
        yield made


@pytest.fixture(scope="module")
def pool(far: Machine) -> Iterator[Executor]:
    with far.executor() as executor:
        yield executor


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield Project(tmp_path)
    for name, names in sources.survey().own.items():
        if names["__file__"].startswith(str(tmp_path)):
            del sys.modules[name]


def test_a_module_is_imported_by_the_worker_and_keeps_its_state(pool: Executor, project: Project) -> None:
    text = """
import os, threading
lock, calls, TOKEN = threading.Lock(), [], os.environ.get("TOKEN")
class Count(int): pass
def count():
    with lock:
        calls.append(1)
    return Count(len(calls)), TOKEN
"""
    counting = project.load(counting=text)
    assert pool.submit(counting.count).result() == (1, "of the node")
    project.load(unrelated="")
    count, _ = pool.submit(lambda: counting.count()).result()
    assert (count, type(count)) == (2, counting.Count)


def test_modules_travel_that_only_the_worker_imports(pool: Executor, project: Project) -> None:
    body = """
def total():
    import one as a, two
    from . import (  # a comment, with a comma
        three,
        four as d,
    )
    if a: from ..bare.five import n
    return a.n + two.n + three.n + d.n + n
"""
    project.write(one="n = 1", two="from six_ import n", six_="n = 2", shop__init="", shop__bare__five="n = 5")
    project.write(shop__sums__three="n = 3", shop__sums__four="n = 4", seven="n = 7")
    assert pool.submit(project.load(shop__sums__init=body).total).result() == 15
    assert pool.submit(script("def read():\n  import seven\n  return seven.n")["read"]).result() == 7
    assert {"one", "seven"}.isdisjoint(sys.modules)


def test_the_search_for_imports_knows_lazy_ones() -> None:
    text = b"lazy import one, two as b\nlazy from .three import n\nif x: lazy  from four import (m)\nlazy = important"
    found = sources._imports_in(text, "shop")
    assert list(found) == ["one", "two", "shop.three", "shop.three.n", "four", "four.m"]


def test_a_reloaded_module_replaces_the_old_one_and_the_nodes_own(
    pool: Executor, far: Machine, project: Project
) -> None:
    (far.folder / "rates.py").write_text("rate = 0")
    project.write(rates="rate = 7")
    prices = project.load(prices="import rates\ndef tax(net): return net * rates.rate // 100")
    assert pool.submit(prices.tax, 100).result() == 7
    project.load(rates="rate = 19")
    assert list(pool.map(prices.tax, [100])) == [19]


def test_the_submitter_is_told_once_which_modules_replaced_other_content(
    pool: Executor, far: Machine, project: Project
) -> None:
    for name in ("same", "differing"):
        (far.folder / f"{name}.py").write_text("place = 'far'")
    project.write(same="place = 'far'", differing="place = 'near'")
    places = project.load(places="import same, differing\ndef read(): return same.place, differing.place")
    with capture_logs() as logs:
        assert [pool.submit(places.read).result() for _ in range(2)] == [("far", "near")] * 2
    warned = [entry for entry in logs if entry["log_level"] == "warning"]
    told = [entry["module"] for entry in warned if "ringcast: local" in entry["event"]]
    assert [name for name in told if name in ("same", "differing", "places")] == ["differing"]


def test_a_module_that_either_side_marks_stays_at_home(pool: Executor, far: Machine, project: Project) -> None:
    mark = "# ringcast: local\n"
    (far.folder / "marked_here.py").write_text("place = 'far'")
    (far.folder / "marked_there.py").write_text(f"{mark}place = 'far'")
    project.write(marked_here=f"{mark}place = 'near'", marked_there="place = 'near'")
    homes = project.load(homes="import marked_here as a, marked_there as b\ndef read(): return a.place, b.place")
    assert pool.submit(homes.read).result() == ("far", "far")


def test_an_edit_of_a_module_that_only_workers_import_arrives(
    pool: Executor, project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sources, "FRESH_SECONDS", -1.0)
    monkeypatch.setattr(pool._dispatcher._programs._sources, "_fresh_until", 0.0)  # type: ignore[attr-defined]
    read = script("def read():\n  import late\n  return late.text")["read"]
    for text in ("first", "the second"):
        project.write(late=f"text = {text!r}")
        assert pool.submit(read).result() == text


def test_data_files_and_tracebacks_work_without_the_submitters_disk(
    pool: Executor, far: Machine, project: Project
) -> None:
    (far.folder / "reader.py").write_text("an older version")
    (far.folder / "words.txt").write_text("of the node")
    text = "from pathlib import Path\ndef read(name):\n    return Path(__file__).with_name(name).read_text()  # café"
    reader = project.load(reader=text)
    pool.submit(int).result()
    (project.folder / "reader.py").unlink()
    assert pool.submit(reader.read, "words.txt").result() == "of the node"
    assert "read_text()  # café" in "".join(traceback.format_exception(pool.submit(reader.read, "none").exception()))


def test_sources_keep_their_encodings_and_travel_once(
    pool: Executor, project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    pool.submit(int).result()
    channels, kinds = pool.node._parts.tasks._started().channels, list[str]()
    send = channels.send

    def noted(node: str, kind: str, *fields: object) -> None:
        kinds.append(kind)
        send(node, kind, *fields)

    monkeypatch.setattr(channels, "send", noted)
    body = "def word():\r\n    return 'é'\r\n"
    (project.folder / "marked.py").write_bytes(body.encode("utf-8-sig"))
    (project.folder / "latin.py").write_bytes(f"# coding: latin-1\n{body}#{'x' * 1_100_000}".encode("latin-1"))
    for name in ("marked", "latin", "marked"):
        assert pool.submit(importlib.import_module(name).word).result() == "é"
    assert (kinds.count("source"), kinds.count("program")) == (3, 2)


def test_installed_packages_stay_and_the_submitter_hears_of_them(
    pool: Executor, far: Machine, project: Project
) -> None:
    for folder, version in ((project.folder, "2.0"), (far.folder, "1.0")):
        (metadata := folder / f"library-{version}.dist-info").mkdir()
        (metadata / "RECORD").write_text("library.py,,\nonly_here.py,,\n")
        (folder / "library.py").write_text(f"VERSION = {version!r}\ndef version(): return VERSION")
    sources._metadata_in.cache_clear()
    library, only_here = importlib.import_module("library"), project.load(only_here="def run(): pass")
    with capture_logs() as logs, pool.node.executor(max_tasks_per_child=1) as fresh:
        assert [fresh.submit(library.version).result() for _ in range(2)] == ["1.0"] * 2
        with pytest.raises(CodecError, match="No module named 'only_here'"):
            fresh.submit(only_here.run).result()
    del sys.modules["library"], sys.modules["only_here"]
    differing, missing = [entry for entry in logs if entry["log_level"] == "warning"]
    assert [differing[name] for name in ("peer", "package", "ours", "theirs")] == [far.node, "library", "2.0", "1.0"]
    assert "only_here" in missing["reason"]


@pytest.mark.slow
@pytest.mark.thorough
def test_an_async_task_gets_the_modules_that_its_node_lacks(pool: Executor, far: Machine, project: Project) -> None:
    for number in (1, 2):
        waiting = project.load(waiting=f"async def number(): return {number}")
        assert pool.submit(waiting.number).result() == number


def test_an_async_task_is_refused_by_a_node_that_would_import_another_copy(
    pool: Executor, far: Machine, project: Project
) -> None:
    Project(far.folder).write(words__init="", words__word="WORD = 'theirs'")
    project.write(words__init="", words__word="WORD = 'ours'")
    asking = project.load(asking="from words.word import WORD\nasync def word(): return WORD")
    with pytest.raises(CodecError, match=r"own copy of words\.word.*Restart the node"):
        pool.submit(asking.word).result()


def test_an_async_task_runs_beside_equal_and_local_modules(pool: Executor, far: Machine, project: Project) -> None:
    place = "# ringcast: local\nasync def place(): return {!r}"
    (far.folder / "equal.py").write_bytes(b"async def word():\r\n    return 'same'\r\n")
    (far.folder / "of_a_machine.py").write_text(place.format("far"))
    equal = project.load(equal="async def word():\n    return 'same'\n")
    of_a_machine = project.load(of_a_machine=place.format("here"))
    assert [pool.submit(equal.word).result(), pool.submit(of_a_machine.place).result()] == ["same", "far"]


@pytest.mark.slow
def test_an_edit_in_the_folder_of_a_running_node_gives_no_old_results(project: Project, tmp_path: Path) -> None:
    source = "RATE = {}\nasync def rate(_): return RATE"
    project.write(rates=source.format(19))
    with machine(tmp_path / "far", prelude=f"import sys; sys.path.append({str(tmp_path)!r}); import rates") as stale:
        rates = project.load(rates=source.format(7))
        with stale.executor(task_slots=1) as both:
            assert set(both.map(rates.rate, range(300))) == {7}
        with stale.executor() as alone, pytest.raises(CodecError, match="own copy of rates"):
            alone.submit(rates.rate, 0).result()


@pytest.mark.slow
def test_a_module_from_the_nodes_disk_is_not_kept_for_the_next_submitter(far: Machine) -> None:
    for number in (1, 22):
        (far.folder / "plugin.py").write_text(f"number = {number}")
        with far.executor() as pool:
            assert pool.submit(lambda: importlib.import_module("plugin").number).result() == number


@pytest.mark.slow
def test_a_changed_module_reaches_functions_that_are_inside_a_large_value(project: Project, far: Machine) -> None:
    with far.executor() as pool:
        for number in (1, 2):
            steps = project.load(steps=f"def add(n): return n + {number}\nasync def wait(): return {number}")
            large = partial(script("def call(padding, add, n): return add(n)")["call"], bytes(100_000), steps.add)
            assert [*pool.map(steps.add, [0]), *pool.map(large, [0])] == [number] * 2
            assert pool.submit(steps.wait).result() == pool.submit(large, 0).result() == number
