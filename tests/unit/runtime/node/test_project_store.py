"""Each project has its own default store, and keeps what it has in the file that all projects used to share."""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import shutil
import sqlite3
import subprocess
import sys
from collections.abc import AsyncGenerator
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest
from structlog.testing import capture_logs

import ringcast
from ringcast import ConfigError, Node, NodeConfig, StoreError
from ringcast.runtime.check.report import CheckReport
from ringcast.runtime.cli.check import _source, check_source
from ringcast.runtime.durable.access import store_user
from ringcast.runtime.node import assembly
from ringcast.security.generated_secrets import project_secret, running_script
from ringcast.security.private import user_data
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.durable.deployments import imported, undeploy

__all__ = ["undeploy"]

CLASS = """
class Tally(DurableActor[int], name="{name}"):
    async def add(self):
        self.state += 1
        return self.state
"""


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Provide an empty data folder, and the projects `shop`, `blog` and `staging` in the working directory."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    monkeypatch.delenv("RINGCAST_GROUP", raising=False)
    monkeypatch.chdir(tmp_path)
    for project in ("shop", "blog", "staging"):
        Path(project).mkdir()
        Path(project, "pyproject.toml").touch()


def shared() -> str:
    return f"sqlite:///{user_data()}/state/default.db"


def node_in(folder: str, *, is_of_0_12: bool = False, **options: Any) -> Node:
    """Make a node in a folder. One of 0.12 uses the shared file, and claims nothing."""
    with contextlib.chdir(folder), pytest.MonkeyPatch.context() as patch:
        if is_of_0_12:
            patch.setattr(assembly, "is_file_of_all_projects", lambda file: False)
            options["store"] = shared()
        return Node(discovery=[], hosts=["tally"], config=NodeConfig(task_slots=0), **options)


@contextlib.asynccontextmanager
async def running(folder: str, name: str = "Tally", **options: Any) -> AsyncGenerator[tuple[Node, Any]]:
    """Run a node in a folder. Yield it, and a ref to an actor of its one class, which has this name."""
    with imported(tally=CLASS.format(name=name)) as module:
        async with node_in(folder, **options) as node:
            yield node, node.ref(module.Tally, 1)


async def add(folder: str, name: str = "Tally", **options: Any) -> Any:
    async with running(folder, name, **options) as (_, tally):
        return await tally.add()


def script_at(file: Path) -> ModuleType:
    file.touch()
    main = ModuleType("__main__")
    main.__file__ = str(file)
    return main


def settings_in(refusal: pytest.ExceptionInfo[ConfigError]) -> list[str]:
    return re.findall(r"RINGCAST_STORE=(\S+\.db)", str(refusal.value))


async def test_two_projects_with_one_class_have_their_own_data_even_at_the_same_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running("shop") as (shop, tally):
        assert await tally.add() == 1
        await shop.dict("prices").set("tea", 3)
        monkeypatch.setattr(store_user, "_STARTED", "another process")
        with contextlib.chdir("staging"):
            staging = Node(discovery=[], hosts=["tally"])
        async with staging:
            assert await staging.ref(sys.modules["tally"].Tally, 1).add() == 1
            assert await staging.dict("prices").get("tea") is None
    assert await add("shop") == 2


async def test_a_renamed_project_keeps_its_data_and_a_copy_says_that_it_has_none() -> None:
    await add("shop")
    shutil.copytree("shop", "copy")
    with capture_logs() as lines:
        assert await add("copy") == 1
    [line] = [line for line in lines if "begins with an empty store" in line["event"]]
    assert line["log_level"] == "warning"
    store = line["its_store"]

    os.rename("shop", "renamed")
    assert await add("renamed") == 2
    assert await add("copy", store=store) == 3
    shutil.copytree("renamed", "shop")
    assert await add("shop") == 1


def link_current_to(folder: str) -> None:
    Path("current").unlink(missing_ok=True)
    Path("current").symlink_to(folder)


SERVICE = """
import asyncio
from ringcast import DurableActor, Node
{tally}
async def main():
    async with Node(discovery=[]) as node:
        print(await node.ref(Tally, 1).add())

asyncio.run(main())
"""


@pytest.mark.slow
def test_a_real_script_keeps_its_data_behind_a_link_and_its_copy_warns(tmp_path: Path) -> None:
    def run(folder: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, str(tmp_path / folder / "main.py")]
        return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True)

    for count, release in enumerate(["shop", "staging"], 1):
        Path(release, "main.py").write_text(SERVICE.format(tally=CLASS.format(name="Tally")))
        link_current_to(release)
        assert run("current").stdout == f"{count}\n"
    shutil.copytree("staging", "copy")
    copy = run("copy")
    assert copy.stdout == "1\n"
    assert "this project begins with an empty store" in copy.stderr


async def test_a_link_passes_the_data_on_only_to_a_new_release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def add_behind_link(folder: str, name: str = "Tally") -> Any:
        link_current_to(folder)
        monkeypatch.setenv("PWD", str(tmp_path / "current"))
        return await add("current", name)

    assert [await add_behind_link(folder) for folder in ("shop", "staging", "shop")] == [1, 2, 3]
    assert [await add_behind_link("blog", "Posts"), await add_behind_link("blog")] == [1, 1]
    assert await add_behind_link("shop") == 4


async def test_a_new_checkout_in_the_same_place_takes_over_the_data() -> None:
    await add("shop")
    os.rename("shop", "former")
    shutil.copytree("former", "shop")
    assert [await add("shop"), await add("former"), await add("shop")] == [2, 1, 3]


@pytest.mark.parametrize("is_marked", [True, False])
@pytest.mark.parametrize("folders", [["shop", ".", "home", "elsewhere"], ["elsewhere", "home", "shop"]])
async def test_a_script_keeps_its_data_in_whichever_folder_it_runs(
    folders: list[str], is_marked: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_marked:
        os.remove("shop/pyproject.toml")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.setitem(sys.modules, "__main__", script_at(tmp_path / "shop" / "main.py"))
    for count, folder in enumerate(folders, 1):
        os.makedirs(folder, exist_ok=True)
        assert await add(folder) == count


def run_as_module(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    main = ModuleType("__main__")
    main.__file__ = str(file)
    main.__spec__ = ModuleSpec(file.stem, None)
    monkeypatch.setitem(sys.modules, "__main__", main)


async def test_a_module_keeps_its_data_when_it_runs_from_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    run_as_module(tmp_path / "shop" / "main.py", monkeypatch)
    assert [await add("shop"), await add(".")] == [1, 2]


def test_the_module_of_a_library_is_no_script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for folder in (tmp_path / "site-packages", Path(contextlib.__file__).parent, Path(ringcast.__file__).parent):
        run_as_module(folder / "__main__.py", monkeypatch)
        assert running_script() is None


async def test_a_folder_keeps_its_data_when_its_parent_becomes_a_project() -> None:
    os.makedirs("lab/scripts")
    await add("lab/scripts")
    os.mkdir("lab/.git")
    assert [await add("lab/scripts"), await add("lab")] == [2, 3]


@pytest.mark.parametrize("other", ["lab", "lab/notebooks"])
async def test_several_folders_keep_their_data_when_their_parent_becomes_a_project(other: str) -> None:
    for folder in ("lab/scripts", "lab/notebooks"):
        os.makedirs(folder)
    assert [await add("lab/scripts"), await add(other), await add(other)] == [1, 1, 2]
    os.mkdir("lab/.git")
    assert [await add("lab/scripts"), await add(other), await add("lab/scripts")] == [2, 3, 3]


async def test_a_project_does_not_take_the_data_of_a_marked_one_inside_it() -> None:
    await add("shop")
    os.mkdir(".git")
    assert [await add("."), await add("shop")] == [1, 2]


async def test_nodes_with_one_named_secret_have_one_store() -> None:
    await add("shop")
    secret = project_secret(Path.cwd() / "shop")
    assert [await add("shop", secret=secret), await add("staging", secret=secret)] == [2, 3]


async def test_a_project_that_has_moved_beyond_recognition_does_not_start_empty() -> None:
    await add("shop")
    shutil.rmtree("shop")
    assert await add("blog", "Posts") == 1
    with pytest.raises(ConfigError, match="shop, whose folder is gone, has data of Tally") as refusal:
        await add("staging")
    [store] = settings_in(refusal)
    assert await add("staging", store=store) == 2
    os.remove(store.removeprefix("sqlite:///"))
    assert await add("staging") == 1


async def test_a_deleted_worktree_does_not_stop_the_next() -> None:
    assert [await add("shop"), await add("blog")] == [1, 1]
    shutil.rmtree("blog")
    assert await add("staging") == 1


async def test_commands_mean_the_store_of_their_project(tmp_path: Path) -> None:
    await add("shop")
    for folder, command in (("shop", "backup"), ("blog", "restore")):
        with contextlib.chdir(folder):
            assert (await invoke("store", command, str(tmp_path / "backup"))).exit_code == 0
    assert [await add("blog"), await add("shop")] == [2, 2]


async def test_an_unusable_data_folder_is_named() -> None:
    user_data().mkdir(parents=True)
    (user_data() / "state").touch()
    with pytest.raises(StoreError, match=r"projects\.index is unusable.*RINGCAST_STORE"):
        await add("shop")


# ---- the shared file -------------------------------------------------------------------------------------------


async def test_each_project_keeps_its_classes_in_the_shared_file_and_a_new_one_stays_out() -> None:
    for name in ("Orders", "Posts"):
        await add(".", name, is_of_0_12=True)
    assert [await add("shop", "Orders"), await add("blog", "Posts"), await add("staging", "Other")] == [2, 2, 1]
    assert [await add(".", name, store=shared()) for name in ("Orders", "Posts", "Other")] == [3, 3, 1]
    os.rename("shop", "renamed")
    assert await add("renamed", "Orders") == 4


async def test_a_class_that_another_project_has_claimed_is_refused_with_both_ways_out() -> None:
    await add(".", is_of_0_12=True)
    assert await add("shop") == 2
    with pytest.raises(ConfigError, match=r"staging cannot use Tally.*shop has claimed it") as refusal:
        await add("staging")
    assert [await add("staging", store=store) for store in settings_in(refusal)] == [3, 1]
    assert await add("shop") == 4


async def test_a_new_worktree_starts_empty_beside_its_checkout_in_the_shared_file(tmp_path: Path) -> None:
    await add(".", is_of_0_12=True)
    await add("shop")
    (tmp_path / "staging/.git").write_text("gitdir: ../shop/.git/worktrees/staging")
    with capture_logs() as lines:
        assert await add("staging") == 1
    assert [line["its_store"] for line in lines if "its_store" in line] == [shared()]
    assert await add("shop") == 3


async def test_a_node_that_names_the_shared_file_claims_its_classes() -> None:
    await add(".", is_of_0_12=True)
    assert await add("shop", store=shared()) == 2
    with pytest.raises(ConfigError, match="shop has claimed it"):
        await add("blog")
    assert [await add("staging", store=shared()), await add("shop")] == [3, 4]


@pytest.mark.slow
async def test_a_waiting_job_runs_once_although_another_project_names_the_shared_file(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    source = "runs = []\n@job(name='mail')\nasync def mail(text):\n    runs.append(text)\n"
    with imported(tally=source) as module:
        async with node_in(".", is_of_0_12=True) as node:
            await node.enqueue(module.mail.using(delay=1), "waiting")

        async with node_in("shop"), asyncio.timeout(20):
            monkeypatch.setattr(store_user, "_STARTED", "another process")
            with pytest.raises(StoreError, match="has rows of mail"):
                async with node_in("blog", store=shared()):
                    pass
            while not module.runs:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        async with node_in("blog", store=shared()) as blog:
            await (await blog.enqueue(module.mail, "later")).result()
        assert module.runs == ["waiting", "later"]


async def test_two_projects_use_dicts_and_queues_in_the_shared_file_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    async def use(node: Node, name: str) -> None:
        await node.dict(name).set("tea", 3)
        await node.queue(name, str).put("tea")
        await node.topic(name, str, keep=60).publish("tea")
        await node._parts.shared.inventory.flush(10)

    for name in ("shop", "blog"):
        async with running(".", is_of_0_12=True) as (node, _):
            await use(node, name)
    with imported(tally=""):
        async with node_in("shop") as shop:
            await use(shop, "shop")
            monkeypatch.setattr(store_user, "_STARTED", "another process")
            async with node_in("blog") as blog:
                await use(blog, "blog")
                await use(shop, "shop")
                with pytest.raises(ConfigError, match="shop has claimed it"):
                    await blog.dict("shop").get("tea")
        for name, waiting in (("shop", 3), ("blog", 2)):
            async with node_in(name) as node:
                await node.dict(name).get("tea")
                await node._parts.shared.inventory._refresh()
                report = node._parts.shared.inventory.report()
            assert [(row["name"], row["waiting"]) for row in report] == [(name, waiting)]


async def test_the_claims_end_with_the_shared_file() -> None:
    await add(".", is_of_0_12=True)
    await add("shop")
    os.remove(shared().removeprefix("sqlite:///"))
    assert [await add("staging"), await add("shop")] == [1, 1]


async def test_shared_objects_are_claimed_too() -> None:
    async def taken(folder: str) -> str:
        with contextlib.chdir(folder):
            node = Node(discovery=[], hosts=["tally"], config=NodeConfig(task_slots=0))
        async with node, node.queue("mails", str).take() as mail:
            return mail

    async with running(".", is_of_0_12=True) as (node, _):
        for mail in ("first", "second"):
            await node.queue("mails", str).put(mail)
    with imported(tally=""):
        assert await taken("shop") == "first"
        with pytest.raises(ConfigError, match="cannot use queue 'mails'"):
            await taken("blog")


async def test_a_project_wakes_only_the_topics_that_it_has_claimed() -> None:
    async def publish(node: Node, topic: str) -> None:
        await node.topic(topic, str, keep=60).publish("news")

    def woken_topics(node: Node) -> set[str]:
        actor = node._parts.store.class_of("ringcast:Log")
        assert actor is not None
        return {topic for topic, _ in node._parts.host.classes.of(actor).cells}

    async with running(".", "Posts", is_of_0_12=True) as (node, tally):
        await tally.add()
        await publish(node, "orders")
    await add(".", "Orders", is_of_0_12=True)
    async with running("blog", "Posts") as (node, _):
        await publish(node, "comments")
    with contextlib.closing(sqlite3.connect(shared().removeprefix("sqlite:///"))) as file, file:
        for topic, due in (("orders", 1e9), ("comments", 1e9 + 1)):  # Their sweeps are overdue, in this order.
            file.execute("UPDATE ringcast_state SET due = ? WHERE due AND id LIKE ?", (due, f"%Log%{topic}%"))

    async with running("blog", "Posts") as (node, _), asyncio.timeout(20):
        while "comments" not in woken_topics(node):  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert woken_topics(node) == {"comments"}
    async with running("shop", "Orders") as (node, _):
        await publish(node, "orders")


async def test_a_project_that_has_run_before_keeps_data_that_it_uses_only_later() -> None:
    async with running("shop", is_of_0_12=True) as (node, _):
        await node.dict("prices").set("tea", 3)
    async with running("shop") as (node, tally):
        await tally.add()
        assert await node.dict("prices").get("tea") == 3


async def test_a_project_on_its_own_file_does_not_pass_over_unclaimed_data() -> None:
    await add(".", "Orders", is_of_0_12=True)
    await add("shop", "Other")
    with pytest.raises(ConfigError, match="Orders has no data in the default store") as refusal:
        await add("shop", "Orders")
    assert [await add("shop", "Orders", store=store) for store in settings_in(refusal)] == [2, 1]
    assert await add("shop", "Orders") == 2


async def test_data_that_another_project_has_claimed_does_not_stop_one_on_its_own_file() -> None:
    await add(".", "Orders", is_of_0_12=True)
    await add("shop", "Other")
    assert [await add("blog", "Orders"), await add("shop", "Orders")] == [2, 1]


@pytest.mark.parametrize("is_named", [False, True])
async def test_the_advice_to_start_anew_spares_the_shared_file(is_named: bool) -> None:
    await add(".", is_of_0_12=True)
    with imported(tally=CLASS.format(name="Tally").replace("[int]", "[list[str]]")) as module:
        with contextlib.chdir("shop"):
            node = Node(discovery=[], hosts=["tally"], store=shared() if is_named else None)
        async with node:
            with pytest.raises(StoreError, match=r"keep that file.*`ringcast state delete`.*RINGCAST_STORE") as raised:
                await node.ref(module.Tally, 1).add()
    assert "and delete" not in str(raised.value)


async def add_to_class(folder: str, class_name: str, keywords: str = "", **options: Any) -> Any:
    """Like `add`, for a class that has no ``name=`` unless `keywords` gives it one."""
    with imported(tally=CLASS.replace(', name="{name}"', keywords).replace("Tally", class_name)) as module:
        async with node_in(folder, **options) as node:
            return await node.ref(getattr(module, class_name), 1).add()


@pytest.mark.parametrize("is_claimed", [True, False])
async def test_the_class_of_another_project_is_no_former_name(is_claimed: bool) -> None:
    await add_to_class(".", "Account", is_of_0_12=True)
    await add(".", "Posts", is_of_0_12=True)
    await add("blog", "Posts")
    if is_claimed:
        await add_to_class("shop", "Account")

    with capture_logs() as lines:
        assert await add_to_class("blog", "Cart") == 1
    warned_of = [line["unclaimed"] for line in lines if "unclaimed" in line and line["log_level"] == "warning"]
    assert warned_of == ([] if is_claimed else [["tally:Account"]])
    assert await add_to_class("shop", "Account") == (3 if is_claimed else 2)
    assert await add_to_class("blog", "Account", ', name="blog.Account"') == 1


async def test_a_class_that_the_project_has_claimed_is_a_former_name() -> None:
    await add_to_class(".", "Account", is_of_0_12=True)
    await add_to_class("shop", "Account")
    for class_name, keywords in (("Wallet", ""), ("Account", ', name="shop.Account"')):
        with pytest.raises(ConfigError, match="name='tally:Account'"):
            await add_to_class("shop", class_name, keywords)


async def test_a_class_that_is_renamed_with_the_upgrade_is_refused() -> None:
    await add_to_class("shop", "Account", is_of_0_12=True)
    for _ in range(2):
        with pytest.raises(ConfigError, match="name='tally:Account'"):
            await add_to_class("shop", "Wallet")
    assert await add_to_class("shop", "Wallet", ', name="tally:Wallet"') == 1
    assert await add_to_class("shop", "Wallet", ', name="tally:Account"') == 2


@pytest.mark.parametrize(("folder", "kinds"), [("blog", []), ("shop", ["moved", "unhosted"])])
async def test_the_check_knows_whose_class_a_former_name_is(folder: str, kinds: list[str]) -> None:
    await add_to_class("shop", "Account", is_of_0_12=True)
    await add("blog", "Posts", is_of_0_12=True)
    await add_to_class("shop", "Account")
    await add("blog", "Posts")

    source = CLASS.replace(', name="{name}"', "").replace("Tally", "Cart")
    if folder == "blog":
        source += CLASS.format(name="Posts")
    report = CheckReport()
    with imported(tally=source), contextlib.chdir(folder):
        node = node_in(".")
        await check_source(node, _source(node, None, None), report, patience=10, is_own=True)
    assert sorted(finding.kind for finding in report.findings) == kinds
