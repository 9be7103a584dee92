"""`Rollout`: one run of `ringcast deploy`.

It keeps no state of its own. A repeated run finds the workers that have the code already, and does not restart them.
"""

import asyncio
import contextlib
import math
import os
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import RingcastError
from ringcast.security.audit import operator

from ...reports.errors import NoAnswerError, RefusedError
from ...reports.shapes import MemberRow
from ...reports.wording import counted, listed
from ..inquiry import Answer, Inquiry
from .archive import ReleaseArchive, digest_of
from .release import CodeRelease
from .standing_actors import ActorCensus, expected_after_restart, missing_classes

PIECE = 60 << 10
"""The bytes of an archive in one control request."""

MODULES_SHOWN = 100

POLL = 0.2
RENEW_EVERY = 1.0
"""Seconds between the requests that keep the claims."""

TRIES = 3
"""How often a request is sent to a worker that does not answer. All of them may be repeated."""

CONTACT_TIMEOUT = 5.0
"""Seconds to wait for the first answer. An interrupted deployment may just be restarting the node that is asked."""

QUIET = 3.0
"""Seconds for which a missing actor is awaited while no actor is starting. Its pool or supervisor may be about to."""

SAY_EVERY = 5.0
"""The fewest seconds between two lines about the same wait."""


class RolloutStopped(RingcastError):
    """The deployment cannot go on."""


@dataclass(frozen=True, slots=True)
class SeenWorker:
    """A worker's member record, and its answer to ``show``; None if it gave none."""

    member: MemberRow
    shown: Answer | None

    def __str__(self) -> str:
        """Name the machine first, as people do."""
        return machine_of(self.member)

    @property
    def name(self) -> str:
        """What stays the same when the worker restarts."""
        return self.member["id"] if self.shown is None else str(self.shown["worker"])

    @property
    def release(self) -> CodeRelease | None:
        """The release that it runs."""
        return None if self.shown is None else CodeRelease.parse(self.shown["release"])

    @property
    def is_leaving(self) -> bool:
        """Whether it is finishing its work."""
        return self.shown is not None and (self.member["leaving"] or self.shown["is_restarting"])

    @property
    def is_steady(self) -> bool:
        """Whether it will stay as it is without a deployment."""
        return self.shown is not None and not self.is_leaving and (self.shown["is_ready"] or self.shown["is_stuck"])

    @property
    def is_of_release_before(self) -> bool:
        """Whether it runs 0.12, which takes no data files, and cannot tell of its jobs and actors. Until 0.14."""
        return self.shown is not None and "ringcast" not in self.shown

    def runs(self, digest: str) -> bool:
        """Return whether it serves with this code."""
        is_ready = self.shown is not None and self.shown["is_ready"] and not self.is_leaving
        return is_ready and self.member.get("release") == digest


def machine_of(member: MemberRow) -> str:
    """Describe a member for people."""
    where = f"{member['address']}, node {member['id']}"
    return f"{member['host']} ({where})" if "host" in member else where


class Rollout:
    """Deploys one archive.

    Attributes:
        workers: The workers as they were last seen, by name. One that has gone stays, with no answer.
        has_switched: Whether any worker was told to run the release.
    """

    def __init__(
        self,
        inquiry: Inquiry,
        archive: ReleaseArchive,
        *,
        allow: Sequence[str],
        wait: float,
        job_wait: float = math.inf,
        say: Callable[[str], None],
    ) -> None:
        """`wait` is the time for each import and each start, and `job_wait` for a worker's running jobs.

        `say` shows a line of progress. Raise `ConfigError` if the archive is too large.
        """
        self._packed = archive.packed()
        self.digest = digest_of(self._packed)
        self.workers: dict[str, SeenWorker] = {}
        self.has_switched = False
        self._inquiry = inquiry
        self._data_files = sorted(archive.data_files)
        sent = (name for name, module in archive.modules.items() if module.source is not None)
        self._top_modules = sorted({name.partition(".")[0] for name in sent})
        self._allow = list(allow)
        self._wait = wait
        self._job_wait = job_wait
        self._say = say
        self._identity = {"token": os.urandom(16).hex(), "by": operator()}
        self._others: list[MemberRow] = []
        """The members that are no workers."""
        self._first_claims: dict[str, Answer] = {}
        """Another deployment's claim on each worker, as it was first seen."""

    async def run(self) -> None:
        """Make all workers run the release, or raise `RolloutStopped` or `NoAnswerError`."""
        workers = await self._steady_workers()
        self._require_data_files_taken(workers)
        claimed: set[str] = set()
        renewing = asyncio.create_task(self._keep_claims(claimed))
        try:
            for worker in workers:  # All commands take them in the same order, so one of two gets them all.
                await self._ask(worker, "claim")
                claimed.add(worker.name)
            await self._rehearse(workers)
            await self._roll(workers)
        finally:
            renewing.cancel()
            await asyncio.wait([renewing])
            await self._tell_all(claimed, "finish")
        self._name_other_hosts()

    # ---- finding the workers ----

    async def _look(self) -> list[SeenWorker]:
        """Ask the members that are workers now, and update `workers`."""
        try:
            members = await self._inquiry.roster()
        except NoAnswerError:  # the only member is restarting
            members = []
        self._others = [member for member in members if "release" not in member]
        seen = await asyncio.gather(*(self._show(member) for member in members if "release" in member))
        self.workers = {name: SeenWorker(worker.member, None) for name, worker in self.workers.items()}
        self.workers |= {worker.name: worker for worker in seen if worker.shown is not None}
        return sorted(seen, key=lambda worker: worker.member["address"])

    async def _show(self, member: MemberRow) -> SeenWorker:
        try:
            return SeenWorker(member, await self._inquiry.request(member, "release", {"action": "show"}))
        except RefusedError as error:
            raise RolloutStopped(f"{machine_of(member)}: {error}") from None
        except NoAnswerError:
            return SeenWorker(member, None)

    async def _steady_workers(self) -> list[SeenWorker]:
        """Return the workers, once none is starting or restarting, and the claims of an interrupted run have lapsed."""
        await self._make_contact()
        end = monotonic() + self._wait
        restarting: set[str] = set()
        announced: set[str] = set()
        while True:
            seen = await self._look()
            restarting |= {worker.name for worker in seen if worker.shown and worker.shown["is_restarting"]}
            self._refuse_rival(seen)
            unsteady = [worker for worker in seen if not worker.is_steady]
            is_any_away = not restarting <= {worker.name for worker in seen}
            is_claimed = any(worker.shown and worker.shown["claim"] for worker in seen)
            if not (unsteady or is_claimed) and (not is_any_away or monotonic() > end):
                break
            if unsteady and monotonic() > end:
                raise RolloutStopped(f"{unsteady[0]} is not ready; see `ringcast status`")
            for worker in unsteady:
                if worker.member["address"] not in announced:
                    announced.add(worker.member["address"])
                    self._say(f"{worker}: waiting until it is ready, or has left")
            await asyncio.sleep(POLL)
        if not seen:
            raise RolloutStopped("no member takes releases: start the workers with `ringcast up --code FOLDER`")
        self.workers = {worker.name: worker for worker in seen}
        return seen

    def _refuse_rival(self, workers: list[SeenWorker]) -> None:
        """Raise `RolloutStopped` if another deployment has renewed a claim, as an interrupted one would not."""
        for worker in workers:
            claim = worker.shown and worker.shown["claim"]
            if claim and self._first_claims.setdefault(worker.name, claim) != claim:
                raise _rival(claim)

    async def _make_contact(self) -> None:
        end = monotonic() + min(CONTACT_TIMEOUT, self._wait)
        while monotonic() < end:
            with contextlib.suppress(NoAnswerError):
                await self._inquiry.roster()
                return
            await asyncio.sleep(POLL)
        await self._inquiry.roster()

    # ---- requests and claims ----

    async def _ask(self, worker: SeenWorker, action: str, **details: Any) -> Answer:
        request = {"action": action, **self._identity, **details}
        tries = 0
        while True:
            tries += 1
            try:
                answer = await self._inquiry.request(worker.member, "release", request)
            except NoAnswerError as error:
                if isinstance(error, RefusedError) or tries == TRIES:
                    raise RolloutStopped(f"{worker}: {error}") from None
                await asyncio.sleep(POLL)
            else:
                if "claimed_by" in answer:
                    raise _rival(answer)
                return answer

    async def _keep_claims(self, names: set[str]) -> None:
        while True:
            await asyncio.gather(asyncio.sleep(RENEW_EVERY), self._tell_all(names, "claim"))

    async def _tell_all(self, names: set[str], action: str) -> None:
        request = {"action": action, **self._identity}
        members = [self.workers[name].member for name in names]
        await asyncio.gather(
            *(self._inquiry.request(one, "release", request) for one in members), return_exceptions=True
        )

    # ---- before anything restarts ----

    def _require_data_files_taken(self, workers: list[SeenWorker]) -> None:
        """Raise `RolloutStopped` if the release has data files, and a worker runs 0.12. Until 0.14."""
        older = [str(worker) for worker in workers if worker.is_of_release_before]
        if older and self._data_files:
            raise RolloutStopped(
                f"the release has data files ({listed(self._data_files, 3)}), which ringcast 0.12 cannot take. "
                f"Upgrade ringcast on {listed(older, 5)}, or move those files out of their package"
            )

    async def _rehearse(self, workers: list[SeenWorker]) -> None:
        code = listed(self._top_modules, MODULES_SHOWN)
        self._say(f"release {self.digest} of {code}: importing it on {counted(len(workers), 'worker')}")
        failures = await asyncio.gather(*map(self._import_on, workers))
        if any(failures):
            raise RolloutStopped("\n".join(filter(None, failures)))

        checker = max(workers, key=lambda worker: bool(worker.shown and worker.shown["has_store"]))
        self._say(f"{checker}: checking it against the store")
        outcome = await self._outcome(checker, check=True, allow=self._allow, limit=None)
        if "failure" in outcome:
            raise RolloutStopped(f"{checker}: the check against the store has failed:\n{outcome['failure']}")
        self._say(outcome["report"])

    async def _import_on(self, worker: SeenWorker) -> str:
        """Return why a worker cannot import the release, or an empty string."""
        try:
            for offset in range(0, len(self._packed), PIECE):
                await self._ask(worker, "put", offset=offset, data=self._packed[offset : offset + PIECE])
            outcome = await self._outcome(worker, check=False, limit=self._wait)
        except RolloutStopped as error:
            return str(error)
        return f"{worker} cannot run the release: {outcome['failure']}" if "failure" in outcome else ""

    async def _outcome(self, worker: SeenWorker, **details: Any) -> Answer:
        while (answer := await self._ask(worker, "rehearse", digest=self.digest, **details)).get("is_pending"):
            pass  # the worker has waited before it answered
        return answer

    # ---- restarting ----

    async def _roll(self, workers: list[SeenWorker]) -> None:
        # The clock puts this deployment after one that only absent workers know of.
        numbers = [worker.release.number for worker in workers if worker.release is not None]
        release = CodeRelease(max(time.time_ns() // 1_000_000, max(numbers, default=0) + 1), self.digest)

        for position, worker in enumerate(workers, 1):
            has_code = worker.release is not None and worker.release.digest == self.digest
            if not has_code:
                self._say(f"{worker}: finishing its work and restarting ({position} of {len(workers)})")
                await self._wait_for_jobs(worker)
            await self._require_still_running(workers[: position - 1])
            expected = await self._expected_actors(worker)
            self.has_switched = True
            await self._ask(worker, "switch", release=release.feature)
            await self._wait_for(worker)
            await self._wait_for_actors(worker, expected)

        await self._require_still_running(workers)
        for worker in workers:
            await self._ask(self.workers[worker.name], "switch", release=release._replace(is_settled=True).feature)
        for latecomer in await self._look():  # It takes a settled release by itself.
            if latecomer.shown is not None and not latecomer.runs(self.digest) and not latecomer.member["leaving"]:
                await self._wait_for_latecomer(latecomer)

    async def _require_still_running(self, restarted: list[SeenWorker]) -> None:
        """Keep a release from spreading that has crashed a worker since its start."""
        await self._look()
        for worker in restarted:
            if not self.workers[worker.name].runs(self.digest):
                await self._wait_for(worker)

    async def _wait_for_latecomer(self, worker: SeenWorker) -> None:
        with contextlib.suppress(RolloutStopped):  # It may be restarting already.
            await self._wait_for_jobs(worker)
            await self._ask(worker, "finish")
        await self._wait_for(worker)

    async def _wait_for_jobs(self, worker: SeenWorker) -> None:
        """Keep a worker from beginning jobs, and wait until its running ones have ended."""
        if worker.is_of_release_before:  # Until 0.14.
            self._say(f"{worker}: it runs ringcast 0.12, so jobs that outlast its drain start over")
        end = monotonic() + self._job_wait
        said = ""
        said_at = -math.inf
        while (answer := await self._ask(worker, "pause")).get("running"):
            unnamed = answer["running"] - len(answer["jobs"])
            names = ", ".join(answer["jobs"]) + (f" and {unnamed:,} more" if unnamed else "")
            jobs = f"{counted(answer['running'], 'running job')}: {names}"
            if monotonic() >= end:
                self._say(f"{worker}: no longer waits for {jobs}. Unless they end during its drain, they start over")
                return
            if jobs != said and monotonic() > said_at + SAY_EVERY:
                self._say(f"{worker}: waiting for {jobs}")
                if not said:
                    self._say("To stop waiting, press Ctrl-C, and repeat the command with --job-wait 0")
                said = jobs
                said_at = monotonic()
            await asyncio.sleep(POLL)

    async def _wait_for(self, before: SeenWorker) -> None:
        """Wait until a worker serves with the release. The time for which it drains does not count."""
        end = monotonic() + self._wait
        while True:
            await self._look()
            worker = self.workers[before.name]
            self._require_no_failure(worker)
            if worker.runs(self.digest):
                self._say(f"{worker}: runs release {self.digest}")
                return
            if worker.is_leaving:
                end = monotonic() + self._wait
            elif monotonic() > end:
                raise RolloutStopped(f"{worker} has not come back within {self._wait:g} s; see its log")
            await asyncio.sleep(POLL)

    def _require_no_failure(self, worker: SeenWorker) -> None:
        """Raise `RolloutStopped` if a worker has given the release up."""
        if worker.shown is not None and self.digest in worker.shown["failures"] and worker.is_steady:
            raise RolloutStopped(f"{worker} could not start with the release: {worker.shown['failures'][self.digest]}")

    # ---- after a restart ----

    async def _censuses(self) -> dict[str, ActorCensus]:
        """Return the standing actors of each worker that answers, by its name."""
        workers = [one for one in self.workers.values() if one.shown is not None and not one.is_of_release_before]
        asked = (self._inquiry.request(one.member, "release", {"action": "actors"}) for one in workers)
        answers = await asyncio.gather(*asked, return_exceptions=True)
        pairs = zip(workers, answers, strict=True)
        return {one.name: answer["census"] for one, answer in pairs if not isinstance(answer, BaseException)}

    async def _expected_actors(self, worker: SeenWorker) -> Counter[str]:
        censuses = await self._censuses()
        own = censuses.get(worker.name)
        return Counter() if own is None else expected_after_restart(own, censuses.values())

    async def _wait_for_actors(self, before: SeenWorker, expected: Counter[str]) -> None:
        """Wait until the actors that ran on a worker before its restart have started again, on any worker."""
        end = monotonic() + self._wait
        quiet_since = monotonic()
        is_announced = False
        while expected:
            members = await self._look()
            worker = self.workers[before.name]
            self._require_no_failure(worker)
            censuses = await self._censuses()
            missing = missing_classes(expected, censuses.values())
            if not missing:
                return
            awaited = [
                actor for one in censuses.values() for name, actor in one["unstarted"].items() if name in missing
            ]
            # A start may block its worker's event loop, or crash its process.
            silent = [one for one in members if one.name not in censuses and not one.is_of_release_before]
            if silent or not worker.runs(self.digest):
                awaited = sorted(missing)
            if awaited or any(one["loading"] for one in censuses.values()):  # Children start one after another.
                quiet_since = monotonic()

            if monotonic() > end and awaited:
                raise RolloutStopped(
                    f"{listed(awaited, 5)} ran before {worker} restarted, and has not started again within "
                    f"{self._wait:g} s; see `ringcast logs`. If it is only slow, give a longer --wait. If it fails, "
                    "deploy a fix, because a repetition would go on without it"
                )
            if monotonic() > min(end, quiet_since + QUIET):
                return
            if awaited and not is_announced:
                is_announced = True
                self._say(f"{worker}: waiting until {listed(awaited, 5)} has started")
            await asyncio.sleep(POLL)

    def _name_other_hosts(self) -> None:
        """Point to the members that still run classes of the release with code of their own."""
        deployed = {name for worker in self.workers.values() for name in worker.member["hosts"]}
        for member in self._others:
            if not member.get("is_script") and not deployed.isdisjoint(member["hosts"]):
                self._say(f"{machine_of(member)} hosts some of these classes without --code: restart it yourself")


def _rival(answer: Answer) -> RolloutStopped:
    return RolloutStopped(f"{answer['claimed_by']} is deploying; wait until that has ended")
