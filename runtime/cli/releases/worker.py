"""`CodeWorker`: keeps a node of ``up --code`` on the cluster's release.

Each incarnation of a worker joins without hosting anything; see `Member.reborn`. At each view the worker asks
`release_to_take`. It hosts its classes if the answer is None. Otherwise it stops hosting, fetches that release, tries
it, and restarts with it.

A release becomes the folder's current one only once a node has started with it. If it fails before that, the worker
starts again with the release before, or with none. It also gives up a release that keeps crashing; see `restart_note`.
So it can always be reached by the next deployment.

A worker joins before it hosts. That needs no second way to find the cluster, and also covers a node that wakes from
sleep.

Rejected: asking the members before the join, which cannot know that it has heard all. Reloading modules, which leaves
old objects.
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import ConfigError, HandshakeRefused, RingcastError
from ringcast.logger import get_logger
from ringcast.security.audit import audit
from ringcast.security.identity import Identity

from ....actors.actor import imported_types
from ....actors.job_target import is_job_class, needs_job_workers
from ....discovery.features import CODE, SERVES, UNLIMITED, listed_value
from ....discovery.member import Member
from ....discovery.sources.source import Announcement
from ....discovery.transport.address import ListenOn, join_address, split_address
from ...node.node import Node
from ...node.options import Options
from ..inquiry import LimitedPeer, exchange
from ..lifeline import Predecessor
from .archive import digest_of
from .deploy_requests import DeployRequests
from .folder import CodeFolder
from .release import CodeRelease, release_to_take
from .restart_note import RestartNote

Rehearse = Callable[[Mapping[str, Any], float | None], Awaitable[str]]
"""Takes an order and a time limit; see `rehearsal.rehearse`."""

RETRY = 60.0
"""Seconds after which a release that has failed is tried again, because a missing package may have been installed."""

IMPORT_TIMEOUT = 300.0
"""Seconds for the import of a release that the worker has fetched by itself."""

FETCH_TIMEOUT = 10.0

LOOK_EVERY = 1.0
"""Seconds between two decisions while the view stays the same."""

SPARE_PORTS = 20
"""How many further ports a worker tries that may listen on any, if its former one has been taken."""


class FormerPeers:
    """A discovery source with the members that a worker had before its restart. It may have been their only seed."""

    is_explicit = False

    def __init__(self, addresses: Sequence[str]) -> None:
        self._addresses = addresses

    async def start(
        self, announcement: Announcement, found: Callable[[str], None], gone: Callable[[str], None]
    ) -> None:
        """Report each address once."""
        for address in self._addresses:
            found(address)

    async def announce(self, announcement: Announcement) -> None:
        """Do nothing."""

    async def stop(self) -> None:
        """Do nothing."""


def require_deployable(options: Options) -> None:
    """Raise `ConfigError` if a node with these options must not run code that is sent to it."""
    if options.trust.is_limited:
        raise ConfigError("--code cannot be used with a limited credential: give this node the cluster's secret")
    if not options.config.allows_pickle(is_encrypted=options.trust.is_encrypted):
        raise ConfigError(
            "--code runs code that other machines send, which pickle=False forbids, as does tls=False by default: "
            "remove that setting, or install the code and name its modules"
        )


class CodeWorker:
    """One process of a worker.

    Attributes:
        release: The release that this process has imported.
        note: What the previous process has passed on, which becomes the note for the next one.
        jobs: Keeps the node from beginning jobs.
        must_restart: Set when the node is to leave, and the process to start again.
        has_started: Whether the node has hosted its classes, and started its supervisors.
        is_started_for_good: Whether the folder names the release too, so that the worker would start with it again.
    """

    node: Node
    jobs: JobPause

    def __init__(
        self,
        folder: CodeFolder,
        rehearse: Rehearse,
        predecessor: Predecessor | None,
        keep_note: Callable[[RestartNote], None],
    ) -> None:
        """Choose the release to start with. `keep_note` must keep a copy of the note beyond this process's end."""
        self.folder = folder
        self.rehearse = rehearse
        self.note = RestartNote(os.urandom(8).hex())
        self.must_restart = asyncio.Event()
        self.has_started = False
        self.is_started_for_good = False
        self._keep_note = keep_note
        self._requests = DeployRequests(self)
        self._hosting_incarnation: int | None = None
        self._withheld: frozenset[str] = frozenset()
        self._trouble = ""
        self._retry_at = monotonic() + RETRY
        self._impostors: set[str] = set()
        """The limited members that have announced a release."""
        self._log = get_logger("ringcast")

        if predecessor is not None:
            self.note = RestartNote(**predecessor["note"])
            if given_up := self.note.count_exit(predecessor["exit_code"], predecessor["seconds"]):
                self._fail(*given_up)
        current = folder.current()
        self._stored = current if current is not None and folder.hold(current.digest) else None
        self.release = next(filter(self._can_start, (CodeRelease.parse(self.note.target), self._stored)), None)
        self.note.target = self.feature
        self.note.is_orderly = False
        keep_note(self.note)

    def _can_start(self, release: CodeRelease | None) -> bool:
        return release is not None and release.digest not in self.note.failures and self.folder.hold(release.digest)

    def attach(self, node: Node) -> None:
        """Make an unstarted node this worker's, at the address and with the peers that the previous one had."""
        options = node._options
        require_deployable(options)
        peers = FormerPeers(self.note.peers)
        if self.note.peers and options.discovery:  # How it searches decides its generated secret, which must stay.
            options = replace(options, discovery=(*options.discovery, peers))
        elif self.note.peers:  # A store would refuse a node that looks for nobody, while others use it.
            options = options.with_sources([peers])
        listen = _from_port(ListenOn.parse(options.listen), self.note.port) or options.listen
        node._replace_instance(replace(options, code=self, listen=listen))
        self.node = node
        self.jobs = JobPause(node)

    # ---- for the node: see `DeployedCode` ----

    @property
    def feature(self) -> str:
        """The value of the feature `CODE`."""
        return "" if self.release is None else self.release.feature

    @property
    def waits_for(self) -> str:
        """Why the worker hosts nothing."""
        return f"the cluster's release: {self._trouble}" if self._trouble else "the cluster's release"

    @property
    def withheld(self) -> frozenset[str]:
        """The classes that the worker leaves to the other members for now."""
        return self._withheld

    def may_host(self, incarnation: int) -> bool:
        """Return whether this incarnation of the node has found its release to be current."""
        return incarnation == self._hosting_incarnation

    async def answer(self, request: dict[str, Any], asker: str, who: Identity | None) -> dict[str, Any]:
        """Answer the command, or another worker."""
        return await self._requests.answer(request, asker, who)

    # ---- changing the release ----

    @property
    def is_stuck(self) -> bool:
        """Whether the worker hosts nothing, because it cannot get or run the cluster's release."""
        return bool(self._trouble)

    async def switch_to(self, release: CodeRelease) -> None:
        """Run a release that is installed. If only its number or its state is new, that needs no restart."""
        if self.release is None or release.digest != self.release.digest:
            self._log.info("node restarts with another release", node=self.node.id, release=release.digest)
            self.restart(release)
            return
        if release > self.release:
            self.release = release
            self.node._membership.update(features={CODE: release.feature})
            self._update_note()
        # The worker may have heard of this release from another one, and still be writing it. The caller waits too.
        await self._record_release()

    def restart(self, release: CodeRelease) -> None:
        """Make the node leave, and the process start again with a release."""
        self._update_note()
        self._restart_with(release.feature)

    def _restart_with(self, target: str) -> None:
        self.note.target = target
        self.note.is_orderly = True
        self._keep_note(self.note)
        self.must_restart.set()

    def _update_note(self) -> None:
        """Keep the note current, because the process may crash at any time."""
        node = self.node
        port = split_address(node.address)[1]
        peers = [member.address for member in node.members if member.id != node.id]
        note = replace(self.note, target=self.feature, port=port, peers=peers)
        if note != self.note and not self.must_restart.is_set():
            self.note = note
            self._keep_note(note)

    def fall_back(self, why: str) -> None:
        """Make the next process start without this one's release, with which the node could not start."""
        assert self.release is not None
        self._fail(self.release.digest, why)
        self._restart_with("")

    def _fail(self, digest: str, why: str) -> None:
        if self.note.failures.get(digest) != why:
            self._log.error("a release does not run on this node", release=digest, error=why)
        self.note.failures[digest] = why
        self._retry_at = monotonic() + RETRY

    async def _record_release(self) -> None:
        if self.release is not None and self.has_started:
            try:
                await asyncio.to_thread(self.folder.set_current, self.release)
            except OSError as error:
                self._log.error("the folder of --code cannot be written", error=str(error))

    # ---- following the cluster ----

    async def run(
        self, ends: Collection[asyncio.Task[Any]], set_up: Callable[[], Awaitable[None]], on_ready: Callable[[], None]
    ) -> None:
        """Follow the cluster with the started node, until it must restart or one of `ends` is done.

        Args:
            ends: The tasks that wait for other reasons to leave.
            set_up: Called when the node first hosts its classes. If it raises, the release has failed.
            on_ready: Called once after that, or before if the worker is stuck.
        """
        following = asyncio.create_task(self._follow(set_up, on_ready))
        restarting = asyncio.create_task(self.must_restart.wait())
        await asyncio.wait([following, restarting, *ends], return_when=asyncio.FIRST_COMPLETED)
        restarting.cancel()
        following.cancel()
        self._requests.end_deployment()
        await asyncio.wait([following])
        if not following.cancelled():
            following.result()

    async def _follow(self, set_up: Callable[[], Awaitable[None]], on_ready: Callable[[], None]) -> None:
        instance = self.node._instance
        is_reported = False
        while instance.is_running and not self.must_restart.is_set():
            view = self.node._host.view
            self._update_note()
            await self._decide()
            self._follow_deployment()
            if instance.hosts_its_classes and not self.has_started:
                await set_up()
                self.has_started = True
                await self._record_release()
                self.is_started_for_good = True
            if not is_reported and (self.has_started or self.is_stuck or instance.parts.classes.stands_by):
                is_reported = True
                on_ready()
            if view is self.node._host.view:
                await self._wait_for_event()

    def _follow_deployment(self) -> None:
        """Take jobs again if the deployment that has paused them is gone, and otherwise pass on what others can run."""
        if not (self._requests.wants_pause or self.must_restart.is_set()):
            self.jobs.resume()
        withheld = self.jobs.classes_for_others()
        if withheld != self._withheld:
            self._withheld = withheld
            self.node._instance.update_hosts()

    async def _wait_for_event(self) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOK_EVERY):
                await anext(self.node.events(), None)

    async def _decide(self) -> None:
        while not self.must_restart.is_set():
            members = self.node._host.members
            me = members.get(self.node.id)
            if me is None:  # the node stands by
                return
            holders = self._holders(members.values())
            known = [*holders, *filter(None, [self._stored])]
            is_joining = not self.may_host(me.incarnation)
            wanted = release_to_take(self.release, known, is_joining=is_joining, failed=self.note.failures)
            if wanted is None:
                self._trouble = ""
                self._host_in(me.incarnation)
                return
            if self.release is not None and wanted.digest == self.release.digest:
                await self.switch_to(wanted)
                continue

            self._host_in(None)
            # Another try would restart the worker, perhaps in the middle of the deployment that brings the fix.
            if wanted.digest in self.note.failures and (monotonic() < self._retry_at or self._requests.is_claimed):
                self._trouble = self.note.failures[wanted.digest]
                return
            if self.jobs.running():
                self._trouble = "it takes that once its running jobs have ended"
                return
            if not await self._take(wanted, holders.get(wanted, [])):
                return

    def _holders(self, members: Iterable[Member]) -> dict[CodeRelease, list[Member]]:
        """Return the releases that other members run."""
        holders: dict[CodeRelease, list[Member]] = {}
        for member in members:
            is_trusted = UNLIMITED in member.features and member.id not in self._impostors
            if is_trusted and member.id != self.node.id and (release := CodeRelease.announced_in(member.features)):
                holders.setdefault(release, []).append(member)
        return holders

    def _host_in(self, incarnation: int | None) -> None:
        if incarnation != self._hosting_incarnation:
            self._hosting_incarnation = incarnation
            self.node._instance.update_hosts()

    async def _take(self, release: CodeRelease, holders: Sequence[Member]) -> bool:
        """Restart with a release, or note why it fails. Return False if no member has sent it."""
        try:
            if not await asyncio.to_thread(self.folder.hold, release.digest):
                packed = await self._fetch(release.digest, holders)
                if packed is None:
                    return False
                await asyncio.to_thread(self.folder.install, packed)
            self._trouble = ""
            await self.rehearse({"digest": release.digest}, IMPORT_TIMEOUT)
        except (RingcastError, OSError) as error:
            self._fail(release.digest, str(error))
        else:
            if not self.must_restart.is_set():  # a deployment may have come first
                self.note.failures.pop(release.digest, None)
                audit("release taken", node=self.node.id, release=release.digest)
                await self.switch_to(release)
        return True

    async def _fetch(self, digest: str, holders: Sequence[Member]) -> bytes | None:
        request = {"what": "release", "action": "fetch", "digest": digest}
        for member in holders:
            with contextlib.suppress(OSError, EOFError, ValueError, HandshakeRefused):  # It may be restarting.
                async with asyncio.timeout(FETCH_TIMEOUT):
                    try:
                        answer = await exchange(
                            self.node._options.trust, member.address, request, member.id, refuses_limited=True
                        )
                    except LimitedPeer:
                        self._impostors.add(member.id)
                        continue
                packed: bytes = answer.get("archive", b"")
                if digest_of(packed) == digest:
                    return packed
        self._trouble = f"no member has sent release {digest} yet"
        return None


def _from_port(listen: ListenOn, port: int) -> str | None:
    """Return the ``listen`` that begins with a worker's former port, if it may have that."""
    if port and listen.first_port == 0:
        return f"{join_address(listen.host, port)}-{min(port + SPARE_PORTS, 65535)}"
    return f"{join_address(listen.host, port)}-{listen.last_port}" if port in listen.ports[1:] else None


class JobPause:
    """Lets a worker's running jobs finish before it restarts, however long they take.

    The node begins no further job meanwhile, and does everything else as usual. Other nodes take the jobs that wait.
    Each host of an async job takes only its share of the slots, so the worker also stops hosting those that others can
    run. It keeps the rest, so that they can still be enqueued.
    """

    def __init__(self, node: Node) -> None:
        self._host = node._host
        self._line = node._parts.workers.job_line

    def pause(self) -> list[str]:
        """Begin no further job, and return those that are `running`."""
        self._line.pause()
        return self.running()

    def resume(self) -> None:
        """Undo `pause`."""
        self._line.resume()

    def running(self) -> list[str]:
        """Return the name and the id of each job whose attempt is under way."""
        return sorted(f"{cell.actor_class.name} {cell.key}" for cell in self._host.job_attempts)

    def classes_for_others(self) -> frozenset[str]:
        """Return the classes that the node should not host now."""
        if not self._line.is_paused:
            return frozenset()
        others = [
            member
            for member in self._host.members.values()
            if member.id != self._host.node_id
            and not member.leaving
            and listed_value(member.features, SERVES) is not None  # A script may be gone in a moment.
        ]
        async_jobs = imported_types(lambda cls: is_job_class(cls) and not needs_job_workers(cls))
        return frozenset(job.name for job in async_jobs if any(job.name in member.hosts for member in others))
