"""The command and the workers in one process. tests/integration/releases has real imports and restarts."""

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncIterator, Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, ConfigError, Node, Seeds
from ringcast.runtime.cli.releases import collecting, deploy_requests, rollout
from ringcast.runtime.cli.releases.archive import SIZE_MAX, ModuleSource, ReleaseArchive, digest_of
from ringcast.runtime.cli.releases.folder import CodeFolder
from ringcast.runtime.cli.releases.release import CodeRelease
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

    async def rehearse(self, order: Mapping[str, Any], limit: float | None) -> str:
        await self.lab.may_import.wait()
        step = "check" if "check" in order else "import"
        if (self.name, step) in self.lab.faults:
            raise ConfigError(f"the {step} has failed")
        return "No findings."

    async def run(self, seeds: list[str]) -> None:
        while True:
            with contextlib.closing(CodeFolder(str(self.lab.folder / self.name))) as folder:
                worker = self.worker = CodeWorker(folder, self.rehearse)
                if worker.release and (self.name, worker.release.digest) in self.lab.faults:
                    worker.fall_back("the start has failed")
                else:
                    await self._serve(worker, seeds)
                if not worker.must_restart.is_set() or (self.name, "restart") in self.lab.faults:
                    return
                folder.leave_note(worker.note)

    async def _serve(self, worker: CodeWorker, seeds: list[str]) -> None:
        def on_ready() -> None:
            self.starts += 1
            self.is_up = True

        self.node = Node(secret=self.lab.secret, listen="127.0.0.1:0", discovery=[Seeds(seeds)] if seeds else [])
        worker.attach(self.node)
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

    async def deploy(self, version: int, *options: object, secret: Path | None = None) -> Result:
        self.patch.setattr(collecting, "collect", lambda names: archive(version))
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
    lab.patch.setattr(collecting, "collect", lambda names: archive(1))
    inquiry = rollout.Inquiry(worker.node._options.trust, worker.node.address, 10)
    lab.may_import.clear()
    said: list[str] = []
    first = asyncio.create_task(rollout.Rollout(inquiry, archive(1).packed(), allow=(), wait=60, say=said.append).run())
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
    lab.patch.setattr(collecting, "collect", lambda names: archive(1))
    async with Node(secret=lab.secret, listen="127.0.0.1:0", discovery=[]) as node:
        result = await invoke("deploy", "app", "--node", node.address, "--secret", lab.secret)
    assert "ringcast up --code FOLDER" in result.error
