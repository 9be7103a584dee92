"""`status`, `actors`, `top`, `why`, `plan` and `tree` against one real cluster that is in trouble."""

import asyncio
import contextlib
import json
import os
import pty
import re
import select
import shlex
import signal
import socket
import subprocess
import sys
import termios
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio
from rich.console import Console

from ringcast import Backoff, Labels, Node, NodeConfig, OneForOne, Seeds, props, tell
from ringcast.runtime.cli.top_screen import Screen
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.reports.office import HOSTS, Clerk

pytestmark = pytest.mark.asyncio(loop_scope="module")

TERMINAL = {"FORCE_COLOR": "1", "COLUMNS": "80", "TERM": "xterm"}
COMMANDS = ["status", "actors --sort waiting", "top --once", "why Clerk(/nobody)", "plan --seconds 1", "tree"]
FOREVER = 3600
CREDENTIALS: list[str] = []
"""The options that select the cluster of `office`."""


class Mailer(Clerk, name="office:Mailer", supervision=OneForOne(within=FOREVER, backoff=Backoff(first=0.001))):
    pass


async def idle() -> None:
    await asyncio.sleep(FOREVER)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def office(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Node]:
    secret = tmp_path_factory.mktemp("office") / "secret"
    await invoke("secret", "new", secret)
    config = NodeConfig(drain_timeout=0.1, ask_timeout=FOREVER)
    options: dict[str, Any] = {
        "hosts": [*HOSTS, __name__],
        "config": config,
        "store": f"sqlite:///{secret.with_name('state')}",
    }
    options |= {"cluster": (name := new_cluster()), "secret": secret}
    CREDENTIALS[:] = ["--cluster", name, "--secret", str(secret)]
    async with Node(discovery=[], **options) as one, Node(discovery=[Seeds([one.address])], **options):
        await one.wait_for_members(2, 30)
        for name, interns in (("small", 2), ("large", 21)):
            await (await one.spawn(props(Clerk), name=name)).hire(interns)
        await one.ref(Clerk, "[red]\x1b[2J").hire(1)
        await one.spawn(props(Clerk), name="trainer", on=Labels(gpu="1"))
        for key, messages in (("long", 61), ("short", 4)):
            for _ in range(messages):
                await tell(one.ref(Clerk, key).work, FOREVER)
        await tell(one.ref(Clerk, "boss").delegate, ["long"])
        for _ in range(3):
            await tell(one.ref(Mailer, 1).fail)
        await one.ref(Mailer, 1).ping()
        await one.topic("prices", int).publish(1)
        task = asyncio.ensure_future(one.submit(idle))
        async with asyncio.timeout(60):
            observer = one._instance.reports.observer
            while (seen := await observer.overview())["totals"]["waiting"] != 64 or not seen["tasks"]:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
        yield one
        task.cancel()


def arguments(node: Node, command: str) -> list[str]:
    name, *rest = shlex.split(command)
    return [name, "--node", node.address, "--timeout", "30", *CREDENTIALS, *rest]


async def ringcast(node: Node, command: str, **env: str) -> Result:
    return await invoke(*arguments(node, command), **env)


async def document(node: Node, command: str) -> Any:
    return json.loads((await ringcast(node, f"{command} --json")).stdout)


async def screen(node: Node, command: str, code: int = 0) -> str:
    """Run a command on a terminal of 80 columns, and return its words."""
    result = await ringcast(node, command, **TERMINAL)
    text = re.sub(r"\x1b\[[\d;]*m", "", result.stdout)
    assert result.exit_code == code, result
    assert "\x1b" not in text
    assert max(len(line) for line in text.splitlines() if "agreed on view" not in line) <= 80
    return " ".join(text.split())


async def test_status_says_what_needs_attention(office: Node) -> None:
    text = await screen(office, "status", 1)
    assert f"{office.id} {socket.gethostname()} {office.address} yes" in text
    assert "! office:Mailer[1] keeps failing: ConnectionError: the mail server is down" in text
    assert "! 61 messages wait for office:Clerk['long']" in text


@pytest.mark.parametrize(
    ("options", "names"),
    [
        ("--sort waiting --limit 2", ["Clerk['long']", "Clerk['short']"]),
        ("--sort restarts --limit 1", ["Mailer[1]"]),
        ("--sort running --waiting 4", ["Clerk['long']"]),
        ("--state waiting", ["Clerk(/trainer)"]),
    ],
)
async def test_actors_are_sorted_and_filtered(office: Node, options: str, names: list[str]) -> None:
    found = await document(office, f"actors {options}")
    assert [row["actor"].removeprefix("office:") for row in found["actors"]] == names


async def test_actors_are_counted_by_class_and_listed_by_node(office: Node) -> None:
    assert await screen(office, "actors --count --class Intern") == "class actors office:Intern 24 24 actors"
    found = await document(office, f"actors --node {office.id[:8]}")
    assert {row["node"] or row["keeper"] for row in found["actors"]} == {office.id}


async def test_why_names_the_bottleneck(office: Node) -> None:
    text = await screen(office, "why Clerk boss")
    assert re.search(r"waits for office:Clerk\['long'\].work on node \w+ on \S+, where 61 messages wait", text)
    assert (await document(office, "why office:Mailer[1]"))["failure"] == "ConnectionError: the mail server is down"
    assert "has no node to run on" in await screen(office, "why Clerk trainer", 1)


async def test_tree_joins_the_nodes_and_counts_many_children(office: Node) -> None:
    text = re.sub(r" active 0( \w{12})?", "", await screen(office, "tree"))
    assert "office:Clerk(/large) └─ office:Intern (21 actors) office:Clerk(/small) ├─ office:Intern(/small/in" in text
    assert r"office:Clerk(/trainer) waiting 0 office:Clerk['[red]\x1b[2J'] keyed 0 └─" in text
    assert (await document(office, "tree"))["total"] == 27


async def test_plan_says_when_it_has_seen_too_little(office: Node) -> None:
    text = await screen(office, f"plan --seconds 1 --remove {office.id} --rate 100", 1)
    assert "of the keys move" in text
    assert "office:Clerk['long'] is itself 100% busy" in text
    assert "too little to plan by" in text
    assert "leaves tasks out: 1 task runs, 0 wait" in text


async def test_tasks_says_what_no_node_can_run_and_what_a_map_has_left(office: Node) -> None:
    async with office.tasks(on=Labels(gpu="1")).map(abs, range(5000)):
        text = await screen(office, "tasks")
        found = await document(office, "tasks")
    assert "items left" in text
    assert "No node can run some tasks of builtins:abs: no member has slots=1 with the label gpu=1." in text
    assert [row["items_left"] for row in found["tasks"] if row["state"] == "waiting"] == [5000]


@pytest.mark.slow
async def test_plan_is_exact_for_a_node_with_a_data_dir(office: Node, tmp_path: Path) -> None:
    options: dict[str, Any] = {"cluster": new_cluster(), "secret": Path(CREDENTIALS[-1]), "hosts": HOSTS}
    command = f"plan --seconds 1 --cluster {options['cluster']} --add-dir {tmp_path}/new"
    async with Node(discovery=[], **options) as first:
        await first.ref(Clerk, 1).ping()
        planned = await document(first, command)
        async with Node(discovery=[Seeds([first.address])], data_dir=tmp_path / "new", **options) as new:
            moved = new._host.classes.owners(new._host.classes.named("office:Clerk")).count(new.id) / 1024
            assert (planned["nodes"][-1]["id"], planned["moves"]["keys_range"]) == (new.id, [moved, moved])
            assert f"belongs to the member {new.id}" in (await ringcast(new, command)).error
        assert (await ringcast(first, f"{command}/node")).exit_code == 2


@pytest.mark.slow
@pytest.mark.parametrize("has_literal_folder", [False, True])
async def test_plan_takes_a_tilde_as_the_node_will(
    office: Node, has_literal_folder: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    if has_literal_folder:
        (tmp_path / "~/new").mkdir(parents=True)
    options: dict[str, Any] = {"cluster": new_cluster(), "secret": Path(CREDENTIALS[-1]), "hosts": HOSTS}
    async with Node(discovery=[], **options) as first:
        await first.ref(Clerk, 1).ping()
        planned = await document(first, f"plan --seconds 1 --cluster {options['cluster']} --add-dir ~/new")
        async with Node(discovery=[Seeds([first.address])], data_dir="~/new", **options) as new:
            assert planned["nodes"][-1]["id"] == new.id
    assert (tmp_path / "~").exists() == has_literal_folder
    assert (tmp_path / "home/new/node").exists()
    assert not (tmp_path / "~/new/node").exists()


async def test_plan_refuses_a_tilde_as_the_node_will(
    office: Node, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    (tmp_path / "~/old").mkdir(parents=True)
    (tmp_path / "~/old/node").touch()
    result = await ringcast(office, "plan --seconds 1 --add-dir ~/old")
    assert result.exit_code == 2
    assert "literally called ~" in " ".join(result.error.split())
    assert not (tmp_path / "home/old").exists()


async def test_top_prints_all_tables_once(office: Node) -> None:
    text = await screen(office, "top")
    assert re.search(r"node .* class .* office:Clerk\['long'\] \w+ active 61 .* prices 0 0 1 .* task .*idle", text)


async def test_top_switches_and_sorts_within_the_height_of_the_terminal(office: Node) -> None:
    top, console = Screen(await document(office, "top --once")), Console(width=80, height=16, color_system=None)
    for keys, shown in (("", "more"), ("sss", "actors↓"), ("q", "['short']"), ("t", "prices"), ("nsx", "node↑")):
        for key in keys:
            top.press(key)
        with console.capture() as captured:
            console.print(top)
        assert shown in captured.get()
        assert len(captured.get().splitlines()) <= 16


@pytest.mark.parametrize("command", ["why Clerk", "top --every nan", "plan --busy 0", "actors --node host:port"])
async def test_bad_input_is_a_usage_error(office: Node, command: str) -> None:
    assert (await ringcast(office, command)).exit_code == 2


async def test_a_cluster_that_has_gone(office: Node) -> None:
    async with Node(cluster=new_cluster(), discovery=[], hosts=[]) as gone:
        pass
    for command in COMMANDS:
        result = await ringcast(gone, f"{command} --json")
        assert (result.exit_code, result.stdout) == (1, "")
        assert f"node {gone.address}" in result.error


@contextlib.contextmanager
def process(*words: str, **options: Any) -> Iterator[subprocess.Popen[Any]]:
    with subprocess.Popen([sys.executable, "-m", "ringcast", *words], env=os.environ | TERMINAL, **options) as child:
        try:
            yield child
        finally:
            child.kill()


@pytest.mark.slow
async def test_top_on_a_terminal_takes_keys_and_restores_it(office: Node) -> None:
    def use(ours: int, theirs: int) -> int:
        with process(*arguments(office, "top --every 0.1"), stdin=theirs, stdout=theirs) as top:
            for awaited, keys in (
                (b"loop time", b"\x1b[A"),
                (b"loop time", b"q"),
                (b"on node", b"\x1b"),
                (b"?1049l", b""),
            ):
                seen = b""
                while awaited not in seen:
                    assert select.select([ours], [], [], 60)[0]
                    seen += os.read(ours, 1 << 16)
                os.write(ours, keys)
            return top.wait(60)

    ours, theirs = pty.openpty()
    with open(ours), open(theirs):  # noqa: ASYNC230
        before = termios.tcgetattr(theirs)
        assert await asyncio.to_thread(use, ours, theirs) == 0
        assert termios.tcgetattr(theirs) == before


@pytest.mark.slow
async def test_each_command_names_a_stopped_node(office: Node) -> None:
    """One of two members is no majority, so the stopped node stays a member."""
    name, secret = new_cluster(), Path(CREDENTIALS[-1])
    options: dict[str, Any] = {"hosts": HOSTS, "config": NodeConfig(drain_timeout=0.1)}
    async with Node(cluster=name, secret=secret, discovery=[], **options) as node:
        with process("up", *CREDENTIALS, "--cluster", name, "--seed", node.address) as other:
            await node.wait_for_members(2, 60)
            [stopped] = (member.id for member in node.members if member.id != node.id)
            other.send_signal(signal.SIGSTOP)
            for command in COMMANDS:
                result = await ringcast(node, f"{command} --cluster {name} --timeout 2")
                assert result.exit_code == 1
                assert re.search(rf"{stopped}.*(no answer|not answer)", result.stdout + result.error), result
            other.send_signal(signal.SIGCONT)
