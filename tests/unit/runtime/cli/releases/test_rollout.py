"""The command and the workers in one process. tests/integration/releases has real imports and restarts."""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, ConfigError, Node, Seeds, job, props
from ringcast.runtime.cli.lifeline import Predecessor
from ringcast.runtime.cli.releases import collecting, deploy_requests, rollout
from ringcast.runtime.cli.releases import worker as worker_module
from ringcast.runtime.cli.releases.archive import SIZE_MAX, DataFile, ModuleSource, ReleaseArchive, digest_of
from ringcast.runtime.cli.releases.folder import CodeFolder
from ringcast.runtime.cli.releases.release import CodeRelease
from ringcast.runtime.cli.releases.restart_note import RestartNote
from ringcast.runtime.cli.releases.worker import CodeWorker
from tests.unit.runtime.cli.beside_nodes import Result, invoke


class Shelf(Actor):
    async def count(self) -> int:
        return 0


def archive(version: int) -> ReleaseArchive:
    return ReleaseArchive(("app",), {"app": ModuleSource(False, b"%d" % version * 100_000)})  # several pieces


def digest(version: int) -> str:
    return digest_of(archive(version).packed())


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.01)


class LoopWorker:
    """Does on the test's event loop what `WorkerProcess` does with a process."""

    def __init__(self, lab: LoopLab, name: str) -> None:
        self.lab = lab
        self.name = name
        self.starts = 0
        self.is_up = False
        self.stop = asyncio.Event()
        self.predecessor: Predecessor | None = None

    def keep_note(self, note: RestartNote) -> None:
        self.predecessor = Predecessor(note=asdict(note), exit_code=75, seconds=0)

    async def rehearse(self, order: Mapping[str, Any], limit: float | None) -> str:
        await self.lab.may_import.wait()
        step = "check" if "check" in order else "import"
        if (self.name, step) in self.lab.faults:
            raise ConfigError(f"the {step} has failed")
        return "No findings."

    async def run(self, seeds: list[str]) -> None:
        while True:
            with contextlib.closing(CodeFolder(str(self.lab.folder / self.name))) as folder:
                worker = self.worker = CodeWorker(folder, self.rehearse, self.predecessor, self.keep_note)
                if worker.release and (self.name, worker.release.digest) in self.lab.faults:
                    worker.fall_back("the start has failed")
                else:
                    await self._serve(worker, seeds)
                if not worker.must_restart.is_set() or (self.name, "restart") in self.lab.faults:
                    return

    async def _serve(self, worker: CodeWorker, seeds: list[str]) -> None:
        def on_ready() -> None:
            self.starts += 1
            self.is_up = True

        self.node = Node(secret=self.lab.secret, listen="127.0.0.1:0", discovery=[Seeds(seeds)] if seeds else [])
        worker.attach(self.node)
        self.node._is_serving = True
        stopping = asyncio.create_task(self.stop.wait())
        async with self.node:
            await worker.run([stopping], lambda: asyncio.sleep(0), on_ready)
            self.is_up = False
        stopping.cancel()

    @property
    def digest(self) -> str | None:
        return self.worker.release and self.worker.release.digest


class LoopLab:
    def __init__(self, folder: Path, patch: pytest.MonkeyPatch) -> None:
        self.folder = folder
        self.secret = folder / "secret"
        self.patch = patch
        self.faults: set[tuple[str, str]] = set()
        self.may_import = asyncio.Event()
        self.may_import.set()
        self.workers: dict[LoopWorker, asyncio.Task[None]] = {}

    @property
    def addresses(self) -> list[str]:
        return [worker.node.address for worker in self.workers if worker.is_up]

    async def start(self, name: str) -> LoopWorker:
        worker = LoopWorker(self, name)
        self.workers[worker] = running = asyncio.create_task(worker.run(self.addresses))
        await until(lambda: worker.is_up or running.done())
        return worker

    async def command(self, *words: object, secret: Path | None = None) -> Result:
        return await invoke(*words, "--node", self.addresses[0], "--secret", secret or self.secret)

    def collect(self, release: ReleaseArchive) -> None:
        self.patch.setattr(collecting, "collect", lambda names: collecting.CollectedRelease(release, {}))

    async def deploy(self, version: int, *options: object, secret: Path | None = None) -> Result:
        self.collect(archive(version))
        return await self.command("deploy", "app", *options, secret=secret)


@pytest.fixture
async def lab(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[LoopLab]:
    monkeypatch.setattr(rollout, "POLL", 0.02)
    monkeypatch.setattr(rollout, "RENEW_EVERY", 0.05)
    lab = LoopLab(tmp_path, monkeypatch)
    await invoke("secret", "new", lab.secret)
    yield lab
    for worker, running in lab.workers.items():
        worker.stop.set()
        await running


async def test_a_release_reaches_all_workers_and_a_later_one(lab: LoopLab) -> None:
    first, second = await lab.start("a"), await lab.start("b")
    for _ in range(2):
        result = await lab.deploy(1, "--json")
        assert [one["release"] for one in json.loads(result.stdout)["workers"]] == [digest(1)] * 2
    assert (first.starts, second.starts) == (2, 2)

    late = await lab.start("late")
    assert (late.digest, late.starts) == (digest(1), 1)
    assert await late.node.ref(Shelf, 0).count() == 0
    assert (await lab.command("status")).stdout.count(digest(1)) == 3


@pytest.mark.parametrize("step", ["import", "check"])
async def test_a_failed_rehearsal_restarts_nothing(lab: LoopLab, step: str) -> None:
    worker = await lab.start("a")
    lab.faults.add(("a", step))
    result = await lab.deploy(1)
    assert worker.node.address in result.error
    assert f"the {step} has failed" in result.error
    assert (result.exit_code, worker.digest, worker.starts) == (1, None, 1)


async def test_a_worker_that_cannot_start_returns_to_its_release(lab: LoopLab) -> None:
    worker = await lab.start("a")
    await lab.deploy(1)
    lab.faults.add(("a", digest(2)))
    result = await lab.deploy(2)
    assert "the start has failed" in result.error
    assert f"runs the earlier release {digest(1)}" in result.error
    assert worker.node.ready

    lab.faults.clear()
    assert (await lab.deploy(2)).exit_code == 0
    assert worker.digest == digest(2)


async def test_the_command_ends_only_when_a_slow_disk_has_the_release(lab: LoopLab) -> None:
    set_current = CodeFolder.set_current
    recorded: list[CodeRelease] = []

    def set_slowly(folder: CodeFolder, release: CodeRelease) -> None:
        time.sleep(0 if release.is_settled else 0.5)
        set_current(folder, release)
        recorded.append(release)

    worker = await lab.start("a")
    lab.patch.setattr(CodeFolder, "set_current", set_slowly)
    assert (await lab.deploy(1)).exit_code == 0
    assert worker.is_up
    assert [release.is_settled for release in recorded] == [False, True]


async def test_a_worker_that_is_settling_by_itself_answers_only_when_its_folder_says_so(lab: LoopLab) -> None:
    set_current = CodeFolder.set_current

    def set_slowly(folder: CodeFolder, release: CodeRelease) -> None:
        time.sleep(0.02)
        set_current(folder, release)

    started = await lab.start("a")
    await lab.deploy(1)
    worker = started.worker
    assert worker.release is not None
    release = worker.release._replace(number=worker.release.number + 1)
    lab.patch.setattr(CodeFolder, "set_current", set_slowly)

    settling = asyncio.create_task(worker.switch_to(release))  # as when it has heard of it from another worker
    await asyncio.sleep(0)
    await worker.answer({"action": "switch", "token": "t", "by": "t", "release": release.feature}, "", None)
    assert worker.folder.current() == release
    await settling


async def test_the_command_stops_at_a_worker_that_does_not_come_back(lab: LoopLab) -> None:
    await lab.start("a")
    await lab.start("b")
    lab.faults |= {("a", "restart"), ("b", "restart")}
    result = await lab.deploy(1, "--wait", 0.5)
    assert "has not come back within 0.5 s" in result.error
    assert result.error.count("does not answer") == result.error.count("runs no release") == 1


async def test_a_worker_without_the_release_hosts_nothing_and_says_why(lab: LoopLab) -> None:
    await lab.start("a")
    await lab.deploy(1)
    lab.faults.add(("late", "import"))
    late = await lab.start("late")
    [me] = [member for member in late.node.members if member.id == late.node.id]
    assert (me.hosts, me.hosts_by_value, late.node.ready) == (frozenset(), False, False)
    said = (await lab.command("status")).stdout
    assert "waits for the cluster's release: the import has failed" in said
    assert "The workers run different releases" in said


async def test_a_second_deployment_is_refused(lab: LoopLab) -> None:
    worker = await lab.start("a")
    inquiry = rollout.Inquiry(worker.node._options.trust, worker.node.address, 10)
    lab.may_import.clear()
    said: list[str] = []
    first = asyncio.create_task(rollout.Rollout(inquiry, archive(1), allow=(), wait=60, say=said.append).run())
    await until(lambda: said)
    assert "is deploying" in (await lab.deploy(2)).error
    lab.may_import.set()
    await first
    assert worker.digest == digest(1)


async def test_a_claim_lapses_and_requests_are_checked(lab: LoopLab) -> None:
    worker = (await lab.start("a")).worker

    async def ask(token: str, action: str, **details: object) -> dict[str, Any]:
        return await worker.answer({"action": action, "token": token, "by": token, **details}, "", None)

    with pytest.raises(ConfigError, match="may have 16 MiB"):
        await ask("first", "put", offset=SIZE_MAX, data=b"x")
    with pytest.raises(ConfigError, match="has not imported this release"):
        await ask("first", "switch", release=f"{digest(1)} 1 rolling")
    assert "whole release" in (await ask("first", "rehearse", digest=digest(1), check=False))["failure"]
    assert await ask("first", "fetch", digest="../secret") == {}
    assert (await ask("second", "claim"))["claimed_by"] == "first"
    lab.patch.setattr(deploy_requests, "CLAIM", -1.0)
    assert await ask("second", "claim") == {}


@pytest.mark.parametrize(
    "rights", [("--role", "node", "--full-member"), ("--role", "node", "--allow", "*.*"), ("--role", "client")]
)
async def test_no_credential_may_deploy(lab: LoopLab, rights: tuple[str, ...]) -> None:
    worker = await lab.start("a")
    credential = lab.folder / "credential"
    issued = await invoke("secret", "issue", *rights, "--name", "edge", "--secret", lab.secret, "--out", credential)
    assert issued.exit_code == 0
    result = await lab.deploy(1, "--wait", 0, secret=credential)
    assert result.exit_code != 0
    assert "client" in result.error or "use the cluster's secret" in result.error
    assert (worker.digest, list((lab.folder / "a").glob("*.archive"))) == (None, [])


async def test_without_workers_the_command_says_how_to_start_them(lab: LoopLab) -> None:
    lab.collect(archive(1))
    async with Node(secret=lab.secret, listen="127.0.0.1:0", discovery=[]) as node:
        result = await invoke("deploy", "app", "--node", node.address, "--secret", lab.secret)
    assert "ringcast up --code FOLDER" in result.error


async def test_data_files_are_listed_and_refused_for_a_worker_of_the_release_before(lab: LoopLab) -> None:
    """Until 0.14."""
    worker = await lab.start("a")
    lab.collect(ReleaseArchive(("app",), archive(1).modules, {"app/prompt.txt": DataFile(False, b"tea")}))
    with lab.patch.context() as patch:
        patch.setattr(rollout.SeenWorker, "is_of_release_before", True)
        assert "(app/prompt.txt), which ringcast 0.12 cannot take" in (await lab.command("deploy", "app")).error
    assert worker.starts == 1
    assert "sending 1 data file:\n  app/prompt.txt" in (await lab.command("deploy", "app")).stdout
    assert (lab.folder / "a" / str(worker.digest) / "app/prompt.txt").read_text() == "tea"


# ---- jobs and actors ----

began: list[str] = []
held: set[str] = set()
"""The jobs and the starts that do not end yet."""


@pytest.fixture(autouse=True)
def _no_work() -> None:
    began.clear()
    held.clear()


@job(name="test_rollout.train", concurrency=2)
async def train(name: str) -> None:
    began.append(name)
    await until(lambda: name not in held)


class Model(Actor, name="test_rollout.Model"):
    async def on_start(self) -> None:
        began.append("model")
        await until(lambda: "model" not in held)
        if "broken" in held:
            raise OSError("no such weights")

    async def infer(self) -> None: ...


def rolling(worker: LoopWorker, said: list[str], **options: float) -> asyncio.Task[None]:
    inquiry = rollout.Inquiry(worker.node._options.trust, worker.node.address, 10)
    return asyncio.create_task(
        rollout.Rollout(inquiry, archive(1), allow=(), say=said.append, **{"wait": 60} | options).run()
    )


async def with_running_job(lab: LoopLab) -> tuple[LoopWorker, str]:
    lab.patch.setenv("RINGCAST_STORE", f"sqlite:///{lab.folder / 'store.db'}")
    lab.patch.setenv("RINGCAST_CONFIG", "drain_timeout=0.3")
    lab.patch.setattr(worker_module, "LOOK_EVERY", 0.05)
    worker = await lab.start("a")
    held.add("long")
    handle = await worker.node.enqueue(train, "long")
    await until(lambda: began)
    return worker, handle.id


async def test_a_worker_lets_its_job_finish_and_meanwhile_serves_but_begins_no_other(lab: LoopLab) -> None:
    worker, job_id = await with_running_job(lab)
    said: list[str] = []
    deploying = rolling(worker, said)
    await until(lambda: any(f"waiting for 1 running job: test_rollout.train {job_id}" in line for line in said))
    later = await worker.node.enqueue(train, "later")
    assert await worker.node.ref(Shelf, 0).count() == 0
    await asyncio.sleep(1)  # longer than a drain
    assert (began, worker.starts) == (["long"], 1)

    held.clear()
    await deploying
    await worker.node.job_handle(train, later.id).result()
    assert (began, worker.starts) == (["long", "later"], 2)


async def test_other_workers_run_the_backlog_meanwhile(lab: LoopLab) -> None:
    worker, _ = await with_running_job(lab)
    other = await lab.start("b")
    said: list[str] = []
    deploying = rolling(worker, said)
    await until(lambda: any("waiting for 1 running job" in line for line in said))
    for number in range(20):  # A job that waited on the first worker would keep the only free slot.
        await (await other.node.enqueue(train, str(number))).result()
    held.clear()
    await deploying
    assert sorted(began) == sorted(["long", *map(str, range(20))])


async def test_an_interrupted_wait_changes_nothing_and_the_next_can_be_limited(lab: LoopLab) -> None:
    worker, job_id = await with_running_job(lab)
    said: list[str] = []
    deploying = rolling(worker, said)
    await until(lambda: any("--job-wait 0" in line for line in said))
    waiting = await worker.node.enqueue(train, "waiting")
    deploying.cancel()
    await waiting.result()
    assert worker.starts == 1

    assert (
        f"no longer waits for 1 running job: test_rollout.train {job_id}"
        in (await lab.deploy(1, "--job-wait", 0)).stdout
    )
    await until(lambda: began.count("long") == 2)
    held.clear()


async def test_a_worker_takes_jobs_again_if_the_command_is_killed(lab: LoopLab) -> None:
    worker, _ = await with_running_job(lab)
    await worker.worker.answer({"action": "pause", "token": "t", "by": "t"}, "", None)
    waiting = await worker.node.enqueue(train, "waiting")
    lab.patch.setattr(deploy_requests, "CLAIM", -1.0)
    await waiting.result()
    held.clear()


async def with_two_models(lab: LoopLab) -> list[LoopWorker]:
    workers = [await lab.start("a"), await lab.start("b")]
    await workers[0].node.pool(props(Model), per_node=1, name="models")
    await until(lambda: len(began) == 2)
    return sorted(workers, key=lambda worker: worker.node.address)


async def test_the_next_worker_restarts_only_when_the_model_of_the_last_has_loaded(lab: LoopLab) -> None:
    first, second = await with_two_models(lab)
    held.add("model")
    said: list[str] = []
    deploying = rolling(second, said)
    await until(lambda: any("waiting until test_rollout.Model" in line for line in said) or deploying.done())
    await asyncio.sleep(0.3)
    assert (first.starts, second.starts) == (2, 1)
    held.clear()
    await deploying
    assert (second.starts, len(began)) == (2, 4)


async def test_a_model_that_no_longer_starts_stops_the_deployment_once(lab: LoopLab) -> None:
    first, second = await with_two_models(lab)
    held.add("broken")
    result = await lab.deploy(1, "--wait", 4)
    assert "(OSError: no such weights) ran before" in result.error
    assert (first.starts, second.starts) == (2, 1)
    held.clear()
    assert (await lab.deploy(2)).exit_code == 0


async def test_an_actor_that_does_not_come_back_delays_a_deployment_only_briefly(lab: LoopLab) -> None:
    lab.patch.setattr(rollout, "QUIET", 0.1)
    worker = await lab.start("a")
    await worker.node.spawn(props(Model), "model")  # Its record ends with the only node.
    assert (await lab.deploy(1, "--wait", 600)).exit_code == 0
