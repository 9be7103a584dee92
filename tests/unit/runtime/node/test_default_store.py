"""The default store is refused where a deployment would lose it, and nowhere else."""

from __future__ import annotations

import asyncio
import importlib
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ringcast import Actor, ConfigError, DurableActor, Node
from ringcast.runtime.node import default_store
from ringcast.runtime.node.default_store import why_lost
from ringcast.system.mounts import Mount, mount_of
from tests.servers import NoServer, program
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import eventually

LAYER = Mount("/", "overlay", "/")
DISK = Mount("/", "ext4", "/")
MEMORY = Mount("/data", "tmpfs", "/")


class Account(DurableActor[int], name="default_store.Account"):
    async def deposit(self) -> int:
        self.state += 1
        return self.state


class Echo(Actor):
    async def echo(self) -> str:
        return "echo"


def new_node(store: str | None = None) -> Node:
    return Node(store=store, discovery=[], hosts=[__name__])


@pytest.mark.parametrize(
    ("mount", "variables", "is_serving", "is_lost"),
    [
        (LAYER, "K_SERVICE", False, True),
        (MEMORY, "DYNO container", False, True),
        (LAYER, "KUBERNETES_SERVICE_HOST", False, True),
        (Mount("/data", "ext4", "/pods/1/volumes/kubernetes.io~empty-dir/a"), "KUBERNETES_SERVICE_HOST", False, True),
        (LAYER, "container", True, True),
        (LAYER, "container", False, False),
        (LAYER, "CODESPACES", True, False),
        (LAYER, "CI KUBERNETES_SERVICE_HOST", False, False),
        (LAYER, "CI", True, True),
        (DISK, "DYNO FLY_APP_NAME", True, False),
        (MEMORY, "", True, False),
    ],
)
def test_where_the_file_would_be_lost(mount: Mount, variables: str, is_serving: bool, is_lost: bool) -> None:
    environment = dict.fromkeys(variables.split(), "true")
    assert bool(why_lost(Path("/data/a.db"), mount, environment, is_serving=is_serving)) == is_lost


def test_the_disk_of_a_dyno_does_not_last_but_a_volume_on_it_does() -> None:
    file = Path("/app/data/a.db")
    assert why_lost(file, DISK, {"DYNO": "web.1"}, is_serving=False)
    assert not why_lost(file, Mount("/app/data", "ext4", "/"), {"DYNO": "web.1"}, is_serving=False)


def test_a_folder_belongs_to_the_last_of_its_nearest_mounts(tmp_path: Path) -> None:
    table = tmp_path / "mountinfo"
    assert mount_of(Path("/"), table) is None
    table.write_text(
        "1 0 0:1 / / rw - overlay overlay rw\n"
        "2 1 0:2 / /my\\040data rw shared:1 - tmpfs tmpfs rw\n"
        "3 2 8:1 /volume /my\\040data rw - ext4 /dev/sda rw\n"
    )
    assert mount_of(Path("/my data/new/folder"), table) == Mount("/my data", "ext4", "/volume")
    assert mount_of(Path("/my database"), table) == LAYER


@pytest.fixture
def container(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Let the data folder seem to be on the layer of a container in production."""

    def on_layer(folder: Path) -> Mount:
        return LAYER

    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(default_store, "mount_of", on_layer)
    for name in (*default_store._DEVELOPMENT, *default_store._SCHEDULERS, *default_store._PLATFORMS):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.usefixtures("container")
async def test_a_service_with_a_durable_class_does_not_start_until_it_names_the_file() -> None:
    async with new_node() as script:
        assert await script.ref(Account, "ann").deposit() == 1
    with pytest.raises(ConfigError, match=r"hosts default_store\.Account.*this node serves") as caught:
        async with new_node().lifespan(None):
            pass
    checked = await invoke("check", f"--node={__name__}:new_node")
    assert (checked.exit_code, "RINGCAST_STORE" in checked.stdout) == (1, True)

    node = new_node(str(caught.value).rpartition("RINGCAST_STORE=")[2])
    async with node.lifespan(None):
        assert await node.ref(Account, "ann").deposit() == 2


@pytest.mark.usefixtures("container")
@pytest.mark.parametrize("is_used", [False, True])
async def test_serve_forever_refuses_a_durable_class(is_used: bool) -> None:
    async with new_node() as node:
        if is_used:
            await node.ref(Account, "ann").deposit()
        with pytest.raises(ConfigError, match="this node serves"):
            await asyncio.wait_for(node.serve_forever(), 10)


@pytest.mark.usefixtures("container")
async def test_a_service_without_durable_classes_works_until_it_gets_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "late_greeter.py").write_text(
        "from ringcast import Actor\nclass Greeter(Actor):\n    async def greet(self): return 'hello'"
    )
    (tmp_path / "late_guests.py").write_text("from ringcast import DurableActor\nclass Guests(DurableActor[int]): pass")
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    greeter = importlib.import_module("late_greeter").Greeter
    node = Node(discovery=[], hosts=["late_greeter", "late_guests"])
    async with node.lifespan(None):
        assert (node.ready, await node.ref(greeter, 1).greet()) == (True, "hello")
        importlib.import_module("late_guests")
        await eventually(lambda: not node.ready)


@pytest.mark.usefixtures("container")
async def test_a_script_on_a_platform_is_refused_only_at_a_durable_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("K_SERVICE", "shop")
    async with new_node() as script:
        assert (script.ready, await script.ref(Echo, 1).echo()) == (False, "echo")
        with pytest.raises(ConfigError, match="K_SERVICE is set"):
            await script.ref(Account, "ann").deposit()


SHOP = """
import asyncio
from ringcast import DurableActor, Node

class Account(DurableActor[int], name="shop.Account"):
    async def deposit(self) -> None:
        self.state += 1

async def script():
    async with Node(discovery=[]) as node:
        await node.ref(Account, "ann").deposit()

async def service():
    node = Node(discovery=[])
    async with node.lifespan(None):
        await node.ref(Account, "ann").deposit()

def test_service():
    asyncio.run(service())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "is_refused"),
    [
        ("$PYTHON -c 'import asyncio, shop; asyncio.run(shop.script())'", False),
        ("K_SERVICE=shop $PYTHON -c 'import asyncio, shop; asyncio.run(shop.script())'", True),
        ("$PYTHON -c 'import asyncio, shop; asyncio.run(shop.service())'", True),
        ("$PYTHON -m pytest -q shop.py", False),
        ("$PYTHON -m ringcast up shop --alone", True),
        ("$PYTHON -m ringcast up chores --alone", True),
        ("$PYTHON -m ringcast up --alone >out & until grep -q alone out; do sleep .1; done; kill $!; wait $!", False),
    ],
)
def test_on_a_real_overlay(tmp_path: Path, command: str, is_refused: bool) -> None:
    for name in ("image", "layer", "work", "home"):
        (tmp_path / name).mkdir()
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "chores.py").write_text("from ringcast import job\n@job\ndef sweep(): pass\n")
    mount = "mount -t overlay -o lowerdir=image,upperdir=layer,workdir=work none home"
    unshare = [program("unshare"), "--mount", "sh", "-c"]
    if subprocess.run([*unshare, mount], cwd=tmp_path, capture_output=True, check=False).returncode:
        raise NoServer("this test mounts an overlay, which takes root")
    variables = {"PATH": os.environ["PATH"], "HOME": str(tmp_path / "home"), "PYTHON": sys.executable}
    done = subprocess.run(
        [*unshare, f"{mount}; {command}"], cwd=tmp_path, env=variables, capture_output=True, text=True, check=False
    )
    assert ("would be lost with this container" in done.stderr) == is_refused, done.stderr
    assert is_refused or done.returncode == 0, done.stdout + done.stderr
