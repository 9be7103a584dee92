"""`DeployRequests`: a worker's answers to the control request ``release``. Its ``action`` is one of these:

    show                               the worker's name, release and state
    fetch, with digest                 the archive of the release that it runs, for another worker
    actors                             a census of its standing actors
    claim                              nothing more than what all the following do
    put, with offset and data          a piece of an archive
    rehearse, with digest and check    install that archive, and try it; repeated until the answer is not pending
    pause                              begin no further job while the claim lasts, and list those that are running
    switch, with release               restart with a release that was tried, or give the running one its new number
    finish                             end the claim

One deployment at a time has a *claim* on a worker. Each of its requests renews that, and it lapses after `CLAIM`
seconds, so a command that was killed does not keep the next one out.
"""

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast.errors import ConfigError, NotAllowed, RingcastError
from ringcast.security.audit import audit, audit_refusal

from ....discovery.features import CODE
from ....discovery.window import THIS_RELEASE
from .archive import digest_of, require_size
from .release import CodeRelease
from .standing_actors import take_census

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from .worker import CodeWorker

CLAIM = 5.0
"""Seconds after a deployment's last request until another one may begin."""

ANSWER_WITHIN = 0.5
"""Seconds that one request waits for a rehearsal."""

JOBS_SHOWN = 10

Answer = dict[str, Any]


@dataclass(slots=True)
class _Deployment:
    """What one run of the command has done on this worker."""

    token: str
    by: str
    renewed_at: float = 0.0
    upload: bytearray = field(default_factory=bytearray)
    rehearsals: dict[str, asyncio.Task[Answer]] = field(default_factory=dict[str, asyncio.Task[Answer]])
    """By the name of their step."""
    imported: str = ""
    """The digest of the release that has passed a rehearsal."""
    wants_pause: bool = False

    @property
    def has_lapsed(self) -> bool:
        return monotonic() > self.renewed_at + CLAIM

    @property
    def claim(self) -> Answer:
        return {"claimed_by": self.by, "renewed_at": self.renewed_at}


class DeployRequests:
    """Answers peers that are not limited."""

    def __init__(self, worker: CodeWorker) -> None:
        self._worker = worker
        self._deployment: _Deployment | None = None

    @property
    def is_claimed(self) -> bool:
        """Whether a deployment is under way."""
        return self._deployment is not None and not self._deployment.has_lapsed

    @property
    def wants_pause(self) -> bool:
        """Whether that deployment waits for the worker's jobs."""
        return self._deployment is not None and self.is_claimed and self._deployment.wants_pause

    async def answer(self, request: Answer, asker: str, who: Identity | None) -> Answer:
        """Carry out a request."""
        worker = self._worker
        action = request["action"]
        if action == "fetch":
            return await self._fetch(request["digest"])
        if who is not None and who.signed_by is not None and worker.node._options.trust.was_issued(who):
            audit_refusal("command refused", node=worker.node.id, who=who, address=asker, reason="it may not deploy")
            raise NotAllowed("a credential may not deploy; use the cluster's secret")
        if action == "show":
            return self._show()
        if action == "actors":
            return {"census": await take_census(worker.node._host)}

        deployment = self._claim(request["token"], request["by"])
        if deployment.token != request["token"]:
            return deployment.claim
        match action:
            case "put":
                require_size(request["offset"] + len(request["data"]))
                deployment.upload[request["offset"] :] = request["data"]
            case "rehearse":
                return await self._rehearse(deployment, request)
            case "pause":
                deployment.wants_pause = True
                running = worker.jobs.pause()
                return {"running": len(running), "jobs": running[:JOBS_SHOWN]}
            case "switch":
                release = self._release_to_run(deployment, request["release"])
                if not release.is_settled:
                    audit(
                        "release deployed",
                        node=worker.node.id,
                        who=who,
                        address=asker,
                        by=deployment.by,
                        release=release.digest,
                    )
                deployment.wants_pause = False
                await worker.switch_to(release)
            case "finish":
                self.end_deployment()
            case _:  # a claim
                pass
        return {}

    def _show(self) -> Answer:
        worker = self._worker
        node = worker.node
        deployment = self._deployment
        return {
            "worker": worker.note.worker,
            "release": worker.feature,
            "is_ready": node.ready and worker.is_started_for_good,
            "is_stuck": worker.is_stuck,
            "is_restarting": worker.must_restart.is_set(),
            "has_store": node._options.has_store,
            "ringcast": THIS_RELEASE,
            "failures": worker.note.failures,
            "claim": None if deployment is None or deployment.has_lapsed else deployment.claim,
        }

    async def _fetch(self, digest: str) -> Answer:
        release = self._worker.release
        if release is None or release.digest != digest:
            return {}
        return {"archive": await asyncio.to_thread(self._worker.folder.packed, release.digest)}

    def _claim(self, token: str, by: str) -> _Deployment:
        """Return the deployment that has the claim, which is the asking one if possible."""
        deployment = self._deployment
        if deployment is None or (deployment.token != token and deployment.has_lapsed):
            self.end_deployment()
            deployment = self._deployment = _Deployment(token, by)
        if deployment.token == token:
            deployment.renewed_at = monotonic()
        return deployment

    def end_deployment(self) -> None:
        """End the claim, and its rehearsals."""
        if self._deployment is not None:
            for rehearsal in self._deployment.rehearsals.values():
                rehearsal.cancel()
        self._deployment = None

    async def _rehearse(self, deployment: _Deployment, request: Answer) -> Answer:
        step = "check" if request["check"] else "import"
        if step not in deployment.rehearsals:
            deployment.rehearsals[step] = asyncio.create_task(self._try(deployment, request))
        rehearsal = deployment.rehearsals[step]
        await asyncio.wait([rehearsal], timeout=ANSWER_WITHIN)
        if rehearsal.cancelled():
            return {"failure": "the node is leaving"}
        return rehearsal.result() if rehearsal.done() else {"is_pending": True}

    async def _try(self, deployment: _Deployment, request: Answer) -> Answer:
        worker = self._worker
        packed = bytes(deployment.upload)
        if digest_of(packed) != request["digest"]:
            return {"failure": "it has not received the whole release; repeat the command"}
        try:
            digest = await asyncio.to_thread(worker.folder.install, packed)
            order: Answer = {"digest": digest, "cluster": worker.node.cluster}
            if request["check"]:
                order["check"] = {
                    "allow": request["allow"],
                    "elsewhere": self._classes_elsewhere(),
                    "lender": self._lender(),
                    "has_store": bool(worker.node._parts.store.store_id),
                }
            report = await worker.rehearse(order, request["limit"])
        except (RingcastError, OSError) as error:
            return {"failure": str(error)}
        deployment.imported = digest
        return {"report": report}

    def _lender(self) -> dict[str, str] | None:
        """Describe the member whose store this node borrows, if any. Raise `ConfigError` if that is away."""
        borrowed = self._worker.node._parts.store.borrowed
        if borrowed is None:
            return None
        lenders = borrowed.lenders
        if lenders.is_away:
            raise ConfigError(lenders.absence)
        if lenders.current is None:
            return None
        return {"id": lenders.current.id, "address": lenders.current.address, "name": lenders.last_name}

    def _classes_elsewhere(self) -> list[str]:
        """Return the classes of the members that are no workers, such as web servers."""
        members = self._worker.node.members
        return sorted({name for member in members if CODE not in member.features for name in member.hosts})

    def _release_to_run(self, deployment: _Deployment, feature: str) -> CodeRelease:
        worker = self._worker
        release = CodeRelease.parse(feature)
        if release is None or release.digest not in (deployment.imported, worker.release and worker.release.digest):
            raise ConfigError("it has not imported this release, and may have restarted since; repeat the command")
        worker.note.forgive(release.digest)
        return release
