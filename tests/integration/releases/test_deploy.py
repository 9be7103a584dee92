"""`ringcast deploy` with real workers: what users are promised."""

from __future__ import annotations

import json
import os
import signal
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psutil
import pytest

from tests.integration.releases.workers import Site, kill_family, running_site, until
from tests.servers import postgresql_server

pytestmark = pytest.mark.slow

APP = """
import os, time
from pathlib import Path
from ringcast import Actor, DurableActor, Labels, job
from version import VERSION

MACHINE = os.environ.get("MACHINE")

def note(file, *words):
    with Path(os.environ["SITE"], file).open("a") as lines:
        lines.write(" ".join(map(str, words)) + "\\n")

class Model(Actor, name="app.Model"):
    async def on_start(self):
        note("started", MACHINE, VERSION)

    async def stay(self):
        await self.context.keep_running()

    async def version(self):
        return f"{MACHINE} {VERSION}"

@job(name="app.work")
def work(number):
    while not Path(os.environ["SITE"], "go").exists():
        time.sleep(0.1)
    time.sleep(0.5)
    note("done", number, VERSION)
"""

ASK_ALL = "return sorted({await node.ref(app.Model, key).version() for key in range(40)})"

AT_REAL_START = """
import os, sys
VERSION = 2
if os.environ.get("MACHINE") == "b" and "--rehearse" not in sys.argv:
    {}
"""


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with running_site(tmp_path) as site:
        site.edit(app=APP, version="VERSION = 1")
        yield site


def store_of(site: Site) -> dict[str, str]:
    return {"RINGCAST_STORE": f"sqlite:///{site.folder / 'store.db'}"}


@pytest.mark.smoke
def test_an_edit_and_its_rollback_reach_all_workers(site: Site) -> None:
    workers = [site.worker("a"), site.worker("b")]
    addresses = [worker.address for worker in workers]
    first = json.loads(site.ringcast("deploy", "app", "--json"))
    assert site.python(ASK_ALL) == ["a 1", "b 1"]
    assert site.releases() == [first["release"]] * 2

    site.edit(version="VERSION = 2")
    assert site.ringcast("deploy", "app").count("runs release") == 2
    assert site.python(ASK_ALL) == ["a 2", "b 2"]

    site.edit(version="VERSION = 1")
    assert json.loads(site.ringcast("deploy", "app", "--json"))["release"] == first["release"]
    assert site.python(ASK_ALL) == ["a 1", "b 1"]

    site.ringcast("deploy", "app")  # the same code restarts nothing
    assert [len(worker.starts) for worker in workers] == [4, 4]
    assert [worker.address for worker in workers] == addresses
    assert [path.name for path in (workers[0].home / "code").glob("*.archive")] == [f"{first['release']}.archive"]
    deployed = [event for event in map(json.loads, site.lines("audit")) if event["event"] == "release deployed"]
    assert len(deployed) == 8
    assert all("@" in event["by"] for event in deployed)

    site.ringcast("drain", workers[1].address)
    workers[0].process.terminate()
    assert [worker.process.wait() for worker in workers] == [0, 0]


@pytest.fixture(params=["sqlite", "postgresql"])
def store(request: pytest.FixtureRequest, site: Site) -> Iterator[dict[str, str]]:
    if request.param == "sqlite":
        yield store_of(site)
    else:
        with postgresql_server() as server:
            yield {"RINGCAST_STORE": server.address}


def test_a_backlog_loses_and_repeats_no_job(site: Site, store: dict[str, str]) -> None:
    workers = [site.worker(name, **store) for name in "ab"]
    site.ringcast("deploy", "app")
    site.environment |= store
    site.python("for number in range(120): await node.enqueue(app.work, number)")
    site.edit(version="VERSION = 2")
    with site.begin("deploy", "app") as deploying:
        # On a busy machine, the backlog would otherwise be done before the first restart.
        assert deploying.stdout is not None
        assert any("No findings" in line for line in deploying.stdout)
        assert any("waiting for" in line for line in deploying.stdout)
        (site.folder / "go").touch()
        deploying.communicate()
    assert deploying.returncode == 0
    until(lambda: len(site.lines("done")) >= 120)
    done = [line.split() for line in site.lines("done")]
    assert Counter(int(number) for number, _ in done) == Counter(range(120))
    assert {version for _, version in done} == {"1", "2"}
    children = psutil.Process(workers[0].pid).children()
    assert not [child for child in children if child.status() == psutil.STATUS_ZOMBIE]


@pytest.mark.alone  # the healthy machine's import must end within the 8 s
@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ("import missing_package", "No module named 'missing_package'"),
        ("os._exit(3)", "has ended with code 3"),
        ("raise SystemExit('no GPU')", "no GPU"),
        ("time.sleep(600)", "has not ended within 8 s"),
    ],
)
def test_a_failed_import_names_the_machine_and_changes_nothing(site: Site, fault: str, cause: str) -> None:
    good, bad = site.worker("a"), site.worker("b")
    site.edit(version=f"import os, time\nVERSION = 2\nif os.environ.get('MACHINE') == 'b': {fault}")
    said = site.ringcast("deploy", "app", "--wait", "8", code=1)
    assert cause in said
    assert bad.address in said
    assert good.address not in said
    assert "Nothing was changed" in said
    assert site.releases() == [None, None]
    assert len(good.starts) == len(bad.starts) == 1


COUNTER = """
from ringcast import DurableActor, Labels
class Counter(DurableActor[{0}], name="app.Counter", placement=Labels(gpu="yes")):
    async def set(self, value: {0}):
        self.state = value
"""


def test_the_check_covers_the_classes_of_other_machines(site: Site) -> None:
    workers = [site.worker("a", **store_of(site))]
    site.edit(app=COUNTER.format("int"))
    site.ringcast("deploy", "app")
    workers.append(site.worker("b", "--label", "gpu=yes", **store_of(site)))
    site.environment |= store_of(site)
    site.python("await node.ref(app.Counter, 1).set(5)")
    kill_family(workers[1].process)
    assert "Checked 1 state" in site.ringcast("deploy", "app")

    site.edit(app=COUNTER.format("list[str]"))
    said = site.ringcast("deploy", "app", code=1)
    assert "app.Counter" in said
    assert workers[0].address in said
    assert len(workers[0].starts) == 2
    assert "Allowed" in site.ringcast("deploy", "app", "--allow", "app.Counter")


CALLER = """
async def call_during_restart(node):
    import asyncio
    note("joined")
    while any("app.Model" in member.hosts for member in node.members):
        await asyncio.sleep(0.05)
    call = asyncio.ensure_future(node.ref(Model, 0).version())
    await asyncio.sleep(0.5)
    note("go")
    return await call
"""


def test_calls_wait_for_the_only_host_of_their_class(site: Site) -> None:
    site.worker("a")
    gpu = site.worker("b", "--label", "gpu=yes")
    site.edit(app=APP.replace('name="app.Model"', 'name="app.Model", placement=Labels(gpu="yes")') + CALLER)
    site.ringcast("deploy", "app")
    wait = "while not os.path.exists(os.environ['SITE'] + '/go'): __import__('time').sleep(0.1)"
    site.edit(version=AT_REAL_START.format(wait))
    with ThreadPoolExecutor() as pool:
        calling = pool.submit(site.python, "return await app.call_during_restart(node)")
        until(lambda: site.lines("joined") or calling.done())
        site.ringcast("deploy", "app")
        assert calling.result() == "b 2"
    assert len(gpu.starts) == 3


BUSY_MODEL = """
import asyncio

class Busy(Actor, name="app.Busy", placement=Labels(gpu="yes")):
    async def infer(self):
        await asyncio.sleep(0.1)
        note("inferred")
        return VERSION

async def keep_mailbox_full(node):
    async def call_until_deployed():
        calls = 1
        while await using(node.ref(Busy, 0), timeout=90).infer() != 2:
            calls += 1
        return calls
    return sum(await asyncio.gather(*(call_until_deployed() for _ in range(8))))
"""


def test_calls_in_the_mailbox_of_the_only_host_are_answered_by_its_next_release(site: Site) -> None:
    site.worker("a")
    site.worker("b", "--label", "gpu=yes")
    site.edit(app=f"{APP}from ringcast import using{BUSY_MODEL}")
    site.ringcast("deploy", "app")
    with ThreadPoolExecutor() as pool:
        calling = pool.submit(site.python, "return await app.keep_mailbox_full(node)")
        until(lambda: site.lines("inferred") or calling.done())
        site.edit(version="VERSION = 2")
        site.ringcast("deploy", "app")
        assert calling.result() == len(site.lines("inferred"))


def test_new_and_returning_machines_host_only_the_current_release(site: Site) -> None:
    site.worker("a")
    site.worker("b")
    off, asleep = site.worker("off"), site.worker("asleep")
    site.ringcast("deploy", "app")
    # These actors start by themselves wherever their class is hosted.
    site.python("for key in range(40): await node.ref(app.Model, key).stay()")
    kill_family(off.process)
    os.kill(asleep.pid, signal.SIGSTOP)
    site.edit(version="VERSION = 2")
    site.ringcast("deploy", "app")

    (site.folder / "started").unlink()
    os.kill(asleep.pid, signal.SIGCONT)
    off.start()
    site.worker("new")
    until(lambda: site.python(ASK_ALL) == ["a 2", "asleep 2", "b 2", "new 2", "off 2"])
    assert {line.split()[1] for line in site.lines("started")} == {"2"}


def test_a_machine_that_cannot_import_the_release_hosts_nothing(site: Site) -> None:
    site.worker("a")
    site.edit(version="import os\nVERSION = 1\nif os.environ.get('MACHINE') == 'b': import missing_package")
    site.ringcast("deploy", "app")
    late = site.worker("b")
    assert site.python(ASK_ALL) == ["a 1"]
    said = site.ringcast("status", code=1)
    assert "No module named 'missing_package'" in said
    assert "The workers run different releases" in said

    (late.home / "missing_package.py").touch()
    site.ringcast("deploy", "app")
    assert site.python(ASK_ALL) == ["a 1", "b 1"]


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        ("raise OSError('the camera is busy')", "the camera is busy"),
        ("os._exit(3)", "the last time with code 3"),
        ("os.kill(os.getppid(), 9); os._exit(3)", None),  # its machine fails
    ],
)
def test_a_worker_that_does_not_come_back_stops_the_deployment(site: Site, fault: str, cause: str | None) -> None:
    names = {site.worker(name).address: name for name in "abc"}
    site.ringcast("deploy", "app")
    first, second, third = (names[address] for address in sorted(names))
    site.edit(version=AT_REAL_START.format(fault).replace('"b"', repr(second)))
    said = site.ringcast("deploy", "app", "--wait", "12", code=1)
    assert said.count("runs the new release") == 1
    if cause:
        assert cause in said
        assert said.count("runs the earlier release") == 2
        assert site.python(ASK_ALL) == sorted([f"{first} 2", f"{second} 1", f"{third} 1"])
    else:
        assert "has not come back within 12 s" in said
        assert said.count("runs the earlier release") == said.count("does not answer") == 1
        assert site.python(ASK_ALL) == sorted([f"{first} 2", f"{third} 1"])

    site.edit(version="VERSION = 1")
    site.ringcast("deploy", "app")
    for worker in site.workers:
        if not worker.is_on:
            worker.start()
    assert site.python(ASK_ALL) == ["a 1", "b 1", "c 1"]


def test_a_second_deployment_is_refused_and_a_killed_one_can_be_repeated(site: Site) -> None:
    workers = [site.worker(name) for name in "abc"]
    wait = "while 'MACHINE' in os.environ and not os.path.exists(os.environ['SITE'] + '/go'): time.sleep(0.1)"
    site.edit(version=f"import os, time\nVERSION = 1\n{wait}")
    with site.begin("deploy", "app") as first:
        try:
            assert first.stdout is not None
            assert "importing it on 3 workers" in first.stdout.readline()
            assert "is deploying" in site.ringcast("deploy", "app", code=1)
            (site.folder / "go").touch()
            next(line for line in first.stdout if "(2 of 3)" in line)
        finally:
            first.kill()
    site.ringcast("deploy", "app")
    assert site.python(ASK_ALL) == ["a 1", "b 1", "c 1"]
    assert [len(worker.starts) for worker in workers] == [2, 2, 2]


OWN_NODE = """
import atexit, threading, time
from ringcast import ChildSpec, Node, Supervisor, props
from app import VERSION, Model, note

async def stamp(call, proceed):
    result = await proceed()
    return f"{result} stamped" if isinstance(result, str) else result

class Tree(Supervisor, name="app.Tree"):
    def children(self):
        return [ChildSpec(props(Model), name="child")]

node = Node(middleware=[stamp])
"""


def test_with_workers_a_node_of_the_release_and_a_supervisor(site: Site) -> None:
    worker = site.worker("a", "--workers", "2", "--node", "main:node", "--supervise", "main:Tree")
    site.worker("b", "--node", "main:node", "--supervise", "main:Tree")
    until(lambda: len(worker.starts) == 2)
    site.edit(main=OWN_NODE)
    ask = "return await (await node.lookup(app.Model, 'child', parent='/Tree')).version()"
    for version in (1, 2):
        site.edit(version=f"VERSION = {version}")
        site.ringcast("deploy", "main")
        assert site.python(ask).endswith(f" {version} stamped")
    assert "a worker has ended" not in worker.log


def test_the_first_release_may_name_a_new_store_but_a_later_one_not(site: Site) -> None:
    worker = site.worker("a", "--node", "main:node")
    main = "import app, ringcast\nnode = ringcast.Node(store='sqlite:///{}.db')"
    site.edit(main=main.format("lab"))
    site.ringcast("deploy", "main")
    assert (worker.home / "lab.db").exists()

    site.edit(main=main.format("misspelt"))
    assert "misspelt.db holds no ringcast store" in site.ringcast("deploy", "main", code=1)


def test_a_thread_of_the_application_does_not_keep_a_worker_from_restarting(site: Site) -> None:
    site.worker("a")
    thread = "if 'MACHINE' in os.environ: threading.Thread(target=time.sleep, args=[600]).start()"
    for version in (1, 2):
        site.edit(version=f"import os, threading, time\nVERSION = {version}\n{thread}")
        site.ringcast("deploy", "app")
    assert site.python(ASK_ALL) == ["a 2"]


def test_each_machine_keeps_its_local_modules(site: Site) -> None:
    site.edit(version="from lab.settings import VERSION", **{"lab/__init__": ""})
    site.edit(**{"lab/settings": "# ringcast: local\nVERSION = 'password'"})
    worker = site.worker("a")
    assert "this machine has no lab/settings.py" in site.ringcast("deploy", "app", code=1)

    (worker.home / "lab").mkdir()
    (worker.home / "lab/settings.py").write_text("VERSION = 'own'")
    (worker.home / "version.py").write_text("VERSION = 'an old copy'")
    site.ringcast("deploy", "app")
    assert site.python(ASK_ALL) == ["a own"]
    assert not [path for path in (worker.home / "code").rglob("*.*") if b"password" in path.read_bytes()]


def test_a_secret_in_the_environment_survives_the_restart(site: Site) -> None:
    site.worker("a", RINGCAST_SECRET_FILE="", RINGCAST_SECRET=site.secret.read_text())
    site.ringcast("deploy", "app")
    assert site.python(ASK_ALL) == ["a 1"]


RECORDER = """
import ctypes, fcntl, os
from ringcast import Actor
from version import VERSION

libc = ctypes.CDLL(None)
libc.fopen.restype = ctypes.c_void_p
of_python = open("of_python", "a")

class Recorder(Actor, name="app.Recorder"):
    async def record(self):
        print(VERSION, file=of_python)
        of_c = ctypes.c_void_p(libc.fopen(b"of_c", b"a"))  # It stays open, buffered and locked, as with HDF5.
        libc.fputs(b"%d\\n" % VERSION, of_c)
        return libc.flock(libc.fileno(of_c), fcntl.LOCK_EX | fcntl.LOCK_NB) == 0
"""


def test_a_restart_and_a_stop_write_out_and_unlock_all_files(site: Site) -> None:
    worker = site.worker("a")
    for version in (1, 2):
        site.edit(app=RECORDER, version=f"VERSION = {version}")
        site.ringcast("deploy", "app")
        assert site.python("return await node.ref(app.Recorder, 0).record()")
    worker.process.terminate()
    assert worker.process.wait() == 0
    assert site.lines("a/of_c") == site.lines("a/of_python") == ["1", "2"]


CRASHING = """
from ringcast import ChildSpec, Supervisor, props

class Oven(Actor, name="app.Oven"):
    async def on_start(self):
        note("ovens", VERSION)
        if VERSION == 1:
            self.context.every(0.3, self.read)

    async def read(self):
        os._exit(139)

class Lab(Supervisor, name="app.Lab"):
    def children(self):
        return [ChildSpec(props(Oven), name="oven")]
"""


def test_a_release_that_keeps_crashing_is_replaced_by_the_next(site: Site) -> None:
    worker = site.worker("a", "--supervise", "app:Lab")
    address = worker.address
    site.edit(app=APP + CRASHING)
    with site.begin("deploy", "app", "--wait", "20") as deploying:
        deploying.communicate()  # It may or may not see the crashes.
    until(lambda: "keeps ending soon after its start" in worker.log)
    site.edit(version="VERSION = 2")
    site.ringcast("deploy", "app")
    assert (site.lines("ovens"), worker.address) == (["1", "1", "2"], address)


def test_a_worker_that_is_killed_once_returns_with_its_release(site: Site) -> None:
    worker = site.worker("a")
    site.ringcast("deploy", "app")
    os.kill(worker.pid, signal.SIGKILL)
    until(lambda: len(worker.starts) == 3)
    assert site.python(ASK_ALL) == ["a 1"]


LONG_JOB = """
from ringcast import Device, own_node

@job(name="app.train", concurrency=None, placement={placement})
def train(name):
    note("began", name, MACHINE)
    while name == "long" and not Path(os.environ["SITE"], "go").exists():
        time.sleep(0.1)
    node = own_node()
    return node.call(node.ref(Model, name).version)
"""


@pytest.mark.parametrize("placement", ["Labels(pool='gpu')", "Device('camera')"])
def test_a_long_job_runs_once_while_the_other_worker_takes_the_backlog(site: Site, placement: str) -> None:
    options = ("--config", "drain_timeout=1", "--label", "pool=gpu", "--device")
    workers = {name: site.worker(name, *options, f"camera:{name}=1", **store_of(site)) for name in "ab"}
    site.environment |= store_of(site)
    site.edit(app=APP + LONG_JOB.format(placement=placement))
    site.ringcast("deploy", "app")
    job_id = site.python("return (await node.enqueue(app.train, 'long')).id")
    busy = until(lambda: site.lines("began"))[0].split()[1]

    site.edit(version="VERSION = 2")
    with site.begin("deploy", "app") as deploying:
        try:
            assert deploying.stdout is not None
            waiting = next(line for line in deploying.stdout if "waiting for" in line)
            assert f"app.train {job_id}" in waiting
            site.python("for key in range(12): await (await node.enqueue(app.train, key)).result()")
            assert len(workers[busy].starts) == 2
        finally:
            (site.folder / "go").touch()
        deploying.communicate()
    assert deploying.returncode == 0
    assert [line for line in site.lines("began") if line.endswith(busy) or "long" in line] == [f"long {busy}"]
    assert site.python(ASK_ALL) == ["a 2", "b 2"]


PACKAGE_JOB = """
import importlib, importlib.resources
from ringcast import job
{lazy}from model import embed

@job(name="shop.load")
def load():
    separator = importlib.import_module("shop.readers." + "csv").SEPARATOR
    return embed(importlib.resources.files("shop").joinpath("prompt.txt").read_text() + separator)
"""


def test_a_job_finds_all_parts_of_its_package_also_on_a_later_worker(site: Site) -> None:
    first = site.worker("a", **store_of(site))
    site.environment |= store_of(site)
    jobs = PACKAGE_JOB.format(lazy="lazy " if sys.version_info >= (3, 15) else "")
    site.edit(**{"shop/__init__": "", "shop/jobs": jobs, "shop/readers/csv": "SEPARATOR = ','"})
    site.edit(app="from shop.jobs import load", model="embed = str.upper")
    (site.laptop / "shop/prompt.txt").write_text("tea")
    assert "name the modules that define them, which may be shop.jobs" in site.ringcast("deploy", "shop", code=1)
    assert json.loads(site.ringcast("deploy", "shop.jobs", "--json"))["data_files"] == ["shop/prompt.txt"]

    site.worker("b")
    first.process.terminate()
    first.process.wait()
    assert site.python("return await (await node.enqueue(app.load)).result()") == "TEA,"


LOADING = """
class Embedder(Actor, name="app.Embedder"):
    async def on_start(self):
        note("loads", "began", VERSION)
        if VERSION == 2:
            {load}
        note("loads", "ended", VERSION)
"""


@pytest.mark.parametrize("load", ["time.sleep(15)", "os._exit(139)"])
def test_the_next_worker_waits_for_a_load_that_blocks_or_crashes(site: Site, load: str) -> None:
    workers = [site.worker(name) for name in "ab"]
    site.edit(app=APP + LOADING.format(load=load))
    site.ringcast("deploy", "app")
    site.python("await node.pool(ringcast.props(app.Embedder), per_node=1, name='embedders')")
    until(lambda: site.lines("loads").count("ended 1") == 2)
    site.edit(version="VERSION = 2")
    if "sleep" in load:
        site.ringcast("deploy", "app")
        assert [line for line in site.lines("loads") if line.endswith("2")] == ["began 2", "ended 2"] * 2
    else:
        assert "keeps ending soon after its start" in site.ringcast("deploy", "app", code=1)
        assert min(len(worker.starts) for worker in workers) == 2
