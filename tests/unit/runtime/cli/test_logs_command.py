"""`ringcast logs` against nodes in this process, with real worker processes."""

import contextlib
import ctypes
import json
import logging
import logging.handlers
import os
import queue
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, Backoff, DurableActor, Labels, Node, NodeConfig, Seeds, WorkerLost, job, props
from ringcast.runtime.cli import log_reader
from ringcast.runtime.cli.log_reader import LogReader
from ringcast.runtime.cli.options import local_nodes
from ringcast.runtime.logs import recent
from ringcast.runtime.logs.recent import LineOrigin
from ringcast.runtime.node.node_requests import NodeRequests
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import Place, eventually, new_cluster

log = logging.getLogger("lab")


class Camera:
    def shoot(self) -> None:
        print("click")


class Studio(Actor, name="logs.Studio"):
    async def say(self, text: str) -> None:
        print("printed in the node")
        log.warning(text)
        self.context.log.info("own event", count=2)

    async def shoot(self) -> None:
        camera = await self.context.isolate(Camera)
        await camera.call(Camera.shoot)


class Diary(DurableActor[int], name="logs.Diary"):
    async def open(self) -> Any:
        log.warning("of the actor")
        return await self.context.spawn(props(Pen), name="pen")


class Pen(Actor, name="logs.Pen"):
    async def write(self) -> None:
        log.warning("of its child")


@job(name="logs.talk", tries=1)
def talk(kind: str) -> None:
    match kind:
        case "all ways":
            print("from Python")
            ctypes.CDLL(None).printf(b"from C\n")
            subprocess.run(["echo", "from a subprocess"], check=True)
            os.write(2, b"not UTF-8 \xff, \x1b[2J\r\n")
            log.error("a record")
            print("no end", end="")
        case "own handler":
            logging.basicConfig(force=True)
            logging.root.handlers[0].addFilter(lambda record: "secret" not in record.msg)
            log.warning("two\nlines")
            log.warning("secret")
        case "into a queue":
            logging.basicConfig(
                force=True, handlers=[logging.handlers.QueueHandler(queue.Queue())], format="%(message)s"
            )
            log.warning("queued")
        case "out of the queue":
            (handler,) = logging.root.handlers
            assert isinstance(handler, logging.handlers.QueueHandler)
            with logging.handlers.QueueListener(handler.queue, logging.StreamHandler()):
                print("listening")
        case "crash":
            print("last words")
            os._exit(3)
        case "half a character":
            os.write(1, "2 €".encode()[:-1])
        case "silent":
            pass
        case "huge":
            print("x" * 200_000)
        case "flood":
            for number in range(100):
                print(f"{number:999}\n" * 50, end="")
        case _:
            print(kind)


@job(name="logs.fail", tries=2, backoff=Backoff(first=0.01))
def fail() -> None:
    print("trying")
    raise OSError("no disk")


@job(name="logs.detach", tries=1)
def detach(signal: str) -> None:
    script = f"(until [ -e {signal} ]; do sleep 0.02; done; echo still here) &"
    subprocess.run(["sh", "-c", script], check=True, start_new_session=True)
    os._exit(0)


@job(name="logs.leave_behind", tries=1)
def leave_behind(folder: str, how: str) -> None:
    script = f"until [ -e {folder}/go ]; do sleep 0.02; done; echo left behind; touch {folder}/done"
    if how == "orphan":
        subprocess.run(["sh", "-c", f"({script}) &"], check=True)
    else:
        os.posix_spawnp("sh", ["sh", "-c", script], os.environ)
    print("first")


@job(name="logs.come_next", tries=1)
def come_next(folder: str) -> None:
    subprocess.run(
        ["sh", "-c", f"touch {folder}/go; until [ -e {folder}/done ]; do sleep 0.02; done; echo own"], check=True
    )
    print("next")
    log.warning("a record")


def compute() -> None:
    print("of a task")
    log.warning("a task's record")


async def compute_on_loop() -> None:
    log.warning("an async task's record")


@pytest.fixture
async def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Place]:
    """A caller on the machine "hub", and a node on "gpu-1" that hosts all actors."""
    common: dict[str, Any] = {
        "cluster": new_cluster(),
        "store": f"sqlite:///{tmp_path}/jobs.db",
        "config": NodeConfig(job_workers=1),
    }
    monkeypatch.setattr(socket, "gethostname", lambda: "gpu-1")
    async with Node(discovery=[], labels={"has": "gpu"}, **common) as gpu:
        monkeypatch.setattr(socket, "gethostname", lambda: "hub")
        async with Node(discovery=[Seeds([gpu.address])], bootstrap="join", hosts=[], **common) as hub:
            await hub.wait_for_members(2, 30)
            yield Place(hub, gpu)


async def logs(lab: Place, *words: str, exit_code: int = 0) -> str:
    result = await invoke("logs", *words, f"--node={lab.node.address}", f"--cluster={lab.node.cluster}", "--timeout=30")
    assert result.exit_code == exit_code, result
    return result.stdout


async def lines(lab: Place, *words: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in (await logs(lab, "--json", *words)).splitlines()]


async def run_job(lab: Place, function: Any, *args: str) -> str:
    handle = await lab.node.enqueue(function, *args)
    with contextlib.suppress(OSError, WorkerLost):
        await handle.result()
    return handle.id


async def lines_of_job(lab: Place, kind: str) -> list[tuple[str, str]]:
    return [(line["level"], line["text"]) for line in await lines(lab, "--run", await run_job(lab, talk, kind))]


async def test_each_line_says_where_it_has_come_from(lab: Place, caplog: pytest.LogCaptureFixture) -> None:
    await lab.node.ref(Studio, "a").say("hello\nforged\x1b[2J")
    everything = await lines(lab)
    assert [line["time"] for line in everything] == sorted(line["time"] for line in everything)
    assert abs(datetime.fromisoformat(everything[-1]["time"]).timestamp() - time.time()) < 60
    joined = [(line["host"], line["node"]) for line in everything if line["text"].startswith("node has joined")]
    assert joined == [("gpu-1", lab.owner.id), ("hub", lab.node.id)]

    record, event = (line for line in everything if line["actor"] == "logs.Studio['a']")
    assert (record["host"], record["level"], record["run"]) == ("gpu-1", "warning", None)
    assert record["text"] == "hello\nforged\\x1b[2J"
    assert event["text"].startswith("own event") and "count=2" in event["text"]  # noqa: PT018
    assert not any("printed in the node" in line["text"] for line in everything)
    assert caplog.messages.count("hello\nforged\x1b[2J") == 1

    shown = [line.split(" ", 2)[2] for line in (await logs(lab, "--level=WARNING")).splitlines() if "Studio" in line]
    lead = f"gpu-1 {lab.owner.id} warning logs.Studio['a'] |"
    assert shown == [f"{lead} hello", f"{lead} forged\\x1b[2J"]


async def test_all_output_of_a_job_is_kept_and_still_printed(
    lab: Place, capfdbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdout", sys.__stdout__)  # as outside pytest and notebooks
    await run_job(lab, talk, "of another job")
    found = await lines_of_job(lab, "all ways")
    printed = ["from Python", "from C", "from a subprocess", "no end", "not UTF-8 \\xff, \\x1b[2J"]
    assert sorted(found) == sorted([("error", "a record"), *(("info", text) for text in printed)])
    out, err = capfdbinary.readouterr()
    assert out == b"of another job\nfrom Python\nfrom C\nfrom a subprocess\nno end"
    assert b"not UTF-8 \xff, \x1b[2J\r\n" in err


async def test_a_record_that_the_workers_own_handler_prints_is_kept_once(lab: Place) -> None:
    assert await lines_of_job(lab, "own handler") == [("warning", "two\nlines")]


async def test_the_last_words_before_a_crash_are_kept(lab: Place) -> None:
    assert (await lines_of_job(lab, "crash"))[0] == ("info", "last words")


async def test_a_huge_line_is_broken(lab: Place) -> None:
    texts = [text for _, text in await lines_of_job(lab, "huge")]
    assert "".join(texts) == "x" * 200_000
    assert all(0 < len(text) <= recent.TEXT_MAX for text in texts)


async def test_dropped_lines_are_counted(lab: Place, capsys: pytest.CaptureFixture[str]) -> None:
    found = await lines_of_job(lab, "flood")
    assert found[-1][1].strip() == "99"
    assert f"on gpu-1 ({lab.owner.address}) has dropped {5000 - len(found):,} lines" in capsys.readouterr().err


@pytest.mark.parametrize("key", [None, "only once"])
async def test_each_attempt_of_a_failed_job_has_its_traceback(lab: Place, key: str | None) -> None:
    id = await run_job(lab, fail if key is None else fail.using(idempotency_key=key))
    found: list[dict[str, Any]] = []
    while sum("Traceback" in line["text"] for line in found) < 2:
        found = await lines(lab, "--run", id)
    assert {line["run"] for line in found} == {id}
    assert [line["text"] for line in found].count("trying") == 2
    assert sum('raise OSError("no disk")' in line["text"] for line in found) == 2


async def test_a_subprocess_may_print_after_its_worker_has_ended(lab: Place, tmp_path: Path) -> None:
    await run_job(lab, detach, str(tmp_path / "go"))
    (tmp_path / "go").touch()
    found: list[dict[str, Any]] = []
    while not found:
        found = [line for line in await lines(lab) if line["text"] == "still here"]
    assert found[0]["run"] is None


@pytest.mark.parametrize("how", ["child", "orphan"])
async def test_a_subprocess_that_outlasts_its_job_adds_no_line_to_the_next(
    lab: Place, tmp_path: Path, how: str
) -> None:
    first = await run_job(lab, leave_behind, str(tmp_path), how)
    following = await run_job(lab, come_next, str(tmp_path))
    assert [line["text"] for line in await lines(lab, "--run", first)] == ["first"]
    assert [line["text"] for line in await lines(lab, "--run", following)] == ["own", "next", "a record"]
    assert [line["run"] for line in await lines(lab) if line["text"] == "left behind"] == [None]


async def test_tasks_and_isolated_objects_are_shown_once_on_their_own_host(lab: Place) -> None:
    await lab.node.ref(Studio, "b").shoot()
    for task in (compute, compute_on_loop):
        await lab.node.tasks(on=Labels(has="gpu")).submit(task)
    found = await lines(lab)
    for text in ("click", "of a task", "] a task's record", "an async task's record"):
        (line,) = (line for line in found if line["text"].endswith(text))
        assert (line["host"], line["actor"]) == ("gpu-1", "logs.Studio['b']" if text == "click" else None)


async def test_a_run_without_lines_is_explained(lab: Place, capsys: pytest.CaptureFixture[str]) -> None:
    id = await run_job(lab, talk, "silent")
    assert await logs(lab, "--run", id) == ""
    said = capsys.readouterr().err
    assert "loses its lines when it restarts" in said
    assert f"`ringcast runs show {id}`" in said


async def test_the_start_of_an_id_is_no_run(lab: Place, capsys: pytest.CaptureFixture[str]) -> None:
    start = (await run_job(lab, talk, "hello"))[:8]
    assert await logs(lab, "--run", start) == ""
    said = capsys.readouterr().err
    assert f"there is no run '{start}'" in said
    assert "--run takes a whole id" in said
    assert "restarts" not in said


async def test_half_a_character_does_not_go_to_the_next_job(lab: Place) -> None:
    assert await lines_of_job(lab, "half a character") == [("info", "2 \\xe2\\x82")]
    assert await lines_of_job(lab, "next") == [("info", "next")]


async def test_erasing_a_job_removes_its_lines(lab: Place) -> None:
    id = await run_job(lab, talk, "personal")
    (line,) = await lines(lab, "--run", id)
    options = f"--node={lab.node.address}", f"--cluster={lab.node.cluster}", "--timeout=30"
    assert (await invoke("state", "erase", "logs.talk", id, "--yes", *options)).exit_code == 0
    assert line not in await lines(lab)


async def test_erasure_reaches_all_members_and_the_actors_children(lab: Place) -> None:
    former_owner = lab.node._parts.host.recent_log
    for key in ("ann", "bob"):
        pen = await lab.node.ref(Diary, key).open()
        await pen.write()
        former_owner.add(LineOrigin(lab.node.id, f"logs.Diary[{key!r}]"), logging.INFO, "before a move")

    await lab.node.erase(lab.node.ref(Diary, "ann"))
    await eventually(lambda: "['ann']" not in str(former_owner.read(None, 0)))
    found = await lines(lab)
    assert [line for line in found if "['ann']" in (line["actor"] or "")] == []
    assert {line["text"] for line in found} >= {"of the actor", "of its child", "before a move"}


async def test_a_record_that_waits_in_a_queue_belongs_to_the_job_that_has_logged_it(lab: Place) -> None:
    first = await run_job(lab, talk, "into a queue")
    assert await lines_of_job(lab, "out of the queue") == [("info", "listening")]
    assert [(line["level"], line["text"]) for line in await lines(lab, "--run", first)] == [("warning", "queued")]


async def test_a_clock_that_is_off_changes_neither_the_order_nor_since(
    lab: Place, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(recent, "unix_time", lambda: time.time() - 7200)
    await lab.node.ref(Studio, "a").say("recent")
    (line,) = (line for line in await lines(lab, "--since=10m") if line["text"] == "recent")
    assert abs(datetime.fromisoformat(line["time"]).timestamp() - time.time()) < 60
    assert "behind; its times are corrected" in capsys.readouterr().err
    assert not any(line["text"] == "recent" for line in await lines(lab, "--since=0s"))


@pytest.mark.parametrize(
    ("answer", "notice"),
    [
        ({"error": "the request is wrong"}, "refuses: the request is wrong"),
        ({"rows": 1}, "does not answer: its reply is not valid"),
    ],
)
async def test_a_member_without_lines_is_named(
    lab: Place, answer: dict[str, Any], notice: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    usual = NodeRequests.answer

    async def answer_logs(self: Any, request: dict[str, Any], *args: Any) -> dict[str, Any]:
        return answer if request["what"] == "logs" and self._node is lab.owner else await usual(self, request, *args)

    monkeypatch.setattr(NodeRequests, "answer", answer_logs)
    assert f"hub {lab.node.id}" in await logs(lab, exit_code=1)
    assert f"node {lab.owner.id} on gpu-1 ({lab.owner.address}) {notice}" in capsys.readouterr().err


async def test_following_outlasts_the_node_that_it_has_begun_with(lab: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_reader, "FOLLOW_SECONDS", 0.02)
    monkeypatch.setattr(log_reader, "ROSTER_SECONDS", 0.02)
    notices: list[str] = []
    texts: list[str] = []
    inquiry = local_nodes(lab.node.cluster, lab.node.address).inquiry()
    async with contextlib.aclosing(LogReader(inquiry, notices.append, level=0, age=None, runs=()).follow()) as batches:

        async def until(condition: Callable[[], bool]) -> None:
            while not condition():
                texts.extend(one.row["text"] for one in await anext(batches))

        await until(lambda: bool(texts))
        await lab.node.leave()
        await until(lambda: any("no longer a member" in notice for notice in notices))
        await lab.owner.ref(Studio, "a").say("afterwards")
        await until(lambda: any(text.startswith("own event") for text in texts))
    assert texts.count("afterwards") == 1
