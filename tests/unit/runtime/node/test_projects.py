"""Nodes that name neither a cluster nor a server belong to their project. Commands and clients find both kinds."""

from __future__ import annotations

import asyncio
import json
import shutil
import stat
import sys
from collections.abc import Callable, Collection
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ringcast import Actor, Client, DurableActor, HandshakeRefused, Node, NodeConfig, Seeds, Unreachable
from ringcast.runtime.checkpoints.folders import default_root
from ringcast.runtime.cli import gateway, inquiry
from ringcast.runtime.clients import announcements
from ringcast.runtime.durable.access import store_user
from ringcast.runtime.stores import MemoryStore
from ringcast.security.generated_secrets import project_folder, project_secret, user_secret
from tests.unit.runtime.cli.beside_nodes import invoke

Enter = Callable[[str], Path]


class Site(Actor, name="projects.Site", expose=True):
    async def node(self) -> str:
        return self.context.node_id


class Dial(Actor, name="projects.Dial"):
    async def add(self) -> int:
        count = await self.context.last_checkpoint(0) + 1
        await self.context.checkpoint(count)
        return count


class Tally(DurableActor[int], name="projects.Tally"):
    async def add(self) -> int:
        self.state += 1
        return self.state


def server() -> MemoryStore:
    """Stand in for a server. A store that a function makes may be anywhere, so its node has the user's secret too."""
    return MemoryStore()


@pytest.fixture
def enter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Enter:
    """Provide a function that changes into a folder, as a new process would that no test run has started."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.delenv("RINGCAST_GROUP", raising=False)

    def change_to(name: str) -> Path:
        folder = tmp_path / name
        folder.mkdir(parents=True, exist_ok=True)
        monkeypatch.chdir(folder)
        return folder

    change_to("production")
    return change_to


@pytest.fixture
def announced(monkeypatch: pytest.MonkeyPatch) -> list[Node]:
    """Provide the list of nodes that a search finds, without the seconds that it takes to find none."""
    nodes: list[Node] = []

    async def discover_local(tags: Collection[str]) -> list[str]:
        return [node.address for node in nodes if node._options.trust.tags[0] in tags]

    monkeypatch.setattr(inquiry, "discover_local", discover_local)
    monkeypatch.setattr(announcements, "discover_local", discover_local)
    return nodes


def a_node(*seeds: Node, **options: Any) -> Node:
    discovery = [Seeds([seed.address for seed in seeds])] if seeds else []
    return Node(discovery=discovery, config=NodeConfig(task_slots=0), **options)


@pytest.mark.parametrize("mark", ["pyproject.toml", ".git"])
def test_the_project_is_the_nearest_marked_folder(enter: Enter, mark: str) -> None:
    project = enter("shop")
    assert enter("shop/scripts") == project_folder()
    (project / mark).touch()
    assert project_folder() == project


def test_a_repository_in_the_home_folder_is_no_project(enter: Enter, monkeypatch: pytest.MonkeyPatch) -> None:
    home = enter("home")
    (home / ".git").mkdir()
    monkeypatch.setenv("HOME", str(home))
    assert enter("home/lab") == project_folder()


def test_services_that_start_in_the_root_are_told_apart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir("/")
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "venv"))
    for script, project in (("shop/main.py", "shop"), ("venv/bin/uvicorn", "venv")):
        monkeypatch.setitem(sys.modules, "__main__", SimpleNamespace(__file__=str(tmp_path / script)))
        assert project_folder() == tmp_path / project


def test_a_script_that_starts_at_home_belongs_to_its_own_project(enter: Enter, monkeypatch: pytest.MonkeyPatch) -> None:
    (enter("home/shop") / ".git").mkdir()
    home = enter("home")
    monkeypatch.setenv("HOME", str(home))
    for script, project in (("shop/scripts/nightly.py", "shop"), ("lab/main.py", "lab"), (".local/bin/ringcast", "")):
        monkeypatch.setitem(sys.modules, "__main__", SimpleNamespace(__file__=str(home / script)))
        assert project_folder() == home / project


@pytest.mark.parametrize("store", ["memory:", "sqlite:///shop.db", "sqlite:///{folder}.db"])
async def test_projects_on_their_own_files_or_in_memory_run_side_by_side(enter: Enter, store: str) -> None:
    async with a_node(store=store.format(folder=Path.cwd())) as production:
        store = store.format(folder=enter("staging"))
        with pytest.raises(HandshakeRefused, match="their own project"):
            await a_node(production, store=store).start()
        async with a_node(store=store) as staging:
            assert [await node.ref(Tally, 1).add() for node in (production, staging)] == [1, 1]


async def test_a_copy_of_a_checkout_and_its_file_does_not_join_the_original(enter: Enter) -> None:
    async with a_node(store="sqlite:///shop.db") as original:
        await original.ref(Tally, 1).add()
    shutil.copytree(Path.cwd(), "../copy")
    async with a_node(store="sqlite:///shop.db") as original:
        enter("copy")
        with pytest.raises(HandshakeRefused):
            await a_node(original, store="sqlite:///shop.db").start()


async def test_the_next_release_on_a_file_has_the_checkpoints_and_is_found_from_its_folder(
    enter: Enter, announced: list[Node], tmp_path: Path
) -> None:
    store = f"sqlite:///{tmp_path}/shop.db"
    async with a_node(store=store) as old:
        assert await old.ref(Dial, 1).add() == 1
    enter("second release")
    async with a_node(store=store) as old:
        assert await old.ref(Dial, 1).add() == 2
        enter("third release")
        async with a_node(old, store=store) as new:
            announced.append(new)
            assert new.id in (await invoke("status")).stdout
            async with Client() as client:
                assert await client.ref(Site, 1).node() in (old.id, new.id)


async def test_checkpoints_under_the_users_secret_are_kept_on_a_file(enter: Enter) -> None:
    for count, store in enumerate([server, "sqlite:///shop.db"], 1):
        async with a_node(store=store) as node:
            assert await node.ref(Dial, 1).add() == count


@pytest.mark.parametrize("store", ["sqlite:///shop.db", "memory:"])
async def test_a_project_does_not_see_the_checkpoints_of_another_on_a_server(enter: Enter, store: str) -> None:
    async with a_node(store=server) as node:
        assert await node.ref(Dial, 1).add() == 1
    enter("blog")
    async with a_node(store=store) as node:
        assert await node.ref(Dial, 1).add() == 1


async def test_checkpoints_of_0_12_stay_visible_without_what_a_server_has_added(enter: Enter) -> None:
    async with a_node(store=server) as node:
        await node.ref(Dial, 1).add()
    for path in list(default_root().iterdir()):
        path.rename(path.with_name(path.name.replace("_", "-")))  # as 0.12 has named its folders
    async with a_node(store=server) as node:
        assert await node.ref(Dial, 1).add() == 2
    enter("blog")
    async with a_node(store="sqlite:///blog.db") as node:
        assert await node.ref(Dial, 1).add() == 2


async def test_the_next_container_of_a_service_may_use_its_file(
    enter: Enter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with a_node(store="sqlite:///shop.db") as old:
        await old.ref(Tally, 1).add()
        monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "next container"))
        monkeypatch.setattr(store_user, "_STARTED", "another process")
        async with a_node(store="sqlite:///shop.db") as new:
            assert await new.ref(Tally, 1).add() == 2


async def test_only_nodes_of_one_project_meet(enter: Enter) -> None:
    async with a_node() as production:
        async with a_node(production):
            await production.wait_for_members(2)
        staging = enter("staging")
        with pytest.raises(HandshakeRefused, match=f"their own project, and this one is {staging}"):
            await a_node(production).start()


@pytest.mark.parametrize("named", ["cluster", "store"])
async def test_nodes_that_name_their_cluster_or_store_meet_from_any_folder(enter: Enter, named: str) -> None:
    options = {named: "shop" if named == "cluster" else f"sqlite:///{Path.cwd()}/shop.db"}
    async with a_node(**options) as old:
        enter("next release")
        async with a_node(old, **options):
            await old.wait_for_members(2)


@pytest.mark.parametrize("stores", [(None, server), (server, None)])
async def test_nodes_of_one_project_meet_although_only_one_names_a_store(enter: Enter, stores: list[Any]) -> None:
    # Both are made before either starts, as when a worker and a service start at once.
    first, second, later = (Node(store=store, hosts=[]) for store in (*stores, stores[1]))
    own_secret = later._options.trust.secret_file
    enter("staging")
    async with first, second, Node(hosts=[]) as staging:
        await first.wait_for_members(2)
        assert staging._options.trust.secret_file == project_secret()
    async with later:
        assert later._options.trust.secret_file == own_secret


@pytest.mark.parametrize("stores", [(None, server), (server, None)])
async def test_seeds_join_nodes_of_one_project_although_only_one_names_a_store(enter: Enter, stores: list[Any]) -> None:
    async with a_node(store=stores[0], hosts=[]) as first:
        async with a_node(first, store=stores[1], hosts=[]):
            await first.wait_for_members(2)
        enter("staging")
        with pytest.raises(HandshakeRefused):
            await a_node(first, hosts=[]).start()


async def test_a_node_without_discovery_does_not_open_its_project_to_others(enter: Enter) -> None:
    async with a_node(store=server, hosts=[]), Node(hosts=[]) as searching:
        assert searching._options.trust.secret_file == project_secret()


async def test_a_node_without_discovery_does_not_bind_a_service_to_its_folder(enter: Enter) -> None:
    store = f"sqlite:///{Path.cwd()}/shop.db"
    async with a_node(hosts=[]), a_node(store=store, hosts=[]) as old:
        enter("next release")
        async with a_node(old, store=store, hosts=[]):
            await old.wait_for_members(2)


async def test_a_setting_may_name_a_projects_secret_without_listen(enter: Enter) -> None:
    async with a_node() as first:
        secret = project_secret()
        enter("elsewhere")
        async with Node(secret=secret, discovery=[Seeds([first.address])]) as second:
            assert second._options.trust.is_generated


@pytest.mark.parametrize("store", [None, server])
async def test_commands_and_clients_find_either_secret(enter: Enter, announced: list[Node], store: Any) -> None:
    for each in (None, server):
        a_node(store=each)  # makes both secrets
    async with a_node(store=store) as node:
        announced.append(node)
        for where in ([], ["--node", node.address]):
            for command in (["status"], ["actors"], ["checkpoints", "list"]):
                assert (await invoke(*command, *where)).error == ""
        shown = json.loads((await invoke("secret", "show", "--json")).stdout)
        assert shown["file"] == str(user_secret() if store else project_secret())
        for client in (Client(), Client(node.address)):
            async with client:
                assert await client.ref(Site, 1).node() == node.id


@pytest.mark.parametrize("store", [None, server])
async def test_a_gateway_takes_the_secret_of_the_running_nodes(enter: Enter, announced: list[Node], store: Any) -> None:
    options: dict[str, Any] = {"cluster": "default", "seeds": (), "listen": None}
    async with a_node(store=store) as node:
        assert await asyncio.to_thread(gateway._secret_of_running_nodes, options) is None
        announced.append(node)
        assert await asyncio.to_thread(gateway._secret_of_running_nodes, options) == node._options.trust.secret_file
        assert gateway._secret_of_running_nodes(options | {"listen": "0.0.0.0:7400"}) is None


async def test_the_projects_nodes_come_first_and_a_client_stays_with_them(enter: Enter, announced: list[Node]) -> None:
    async with a_node(store=server) as other, a_node() as own:
        announced += [other, own]
        status = (await invoke("status")).stdout
        assert own.id in status
        assert other.id not in status
        async with Client() as client:
            assert await client.ref(Site, 1).node() == own.id
            announced.remove(own)
            await client._uplink._search()
            assert client._uplink.addresses == []


async def test_commands_and_clients_name_the_project_if_they_find_no_node(enter: Enter, announced: list[Node]) -> None:
    async with a_node() as node:
        announced.append(node)
        advice = f"this one is {enter('staging')}: run this in theirs"
        assert advice in (await invoke("status")).error
        with pytest.raises(Unreachable, match=advice):
            await Client(connect_timeout=0.1).start()


def test_a_new_data_dir_is_closed_to_other_users_and_an_existing_one_keeps_its_mode(tmp_path: Path) -> None:
    (tmp_path / "existing").mkdir()
    (tmp_path / "existing").chmod(0o750)
    for name, mode in (("new/node", 0o700), ("existing", 0o750)):
        a_node(data_dir=tmp_path / name)
        assert stat.S_IMODE((tmp_path / name).stat().st_mode) == mode
