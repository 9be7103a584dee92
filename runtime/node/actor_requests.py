"""`ActorRequests`: carries out an operator's requests about actors and their data, and audits them."""

import contextlib
import json
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from ringcast.errors import StoreError
from ringcast.security.audit import audited

from ...actors.ref import display
from ...discovery.partitions.ring import Key
from ..durable.rows.row_names import tuple_key
from ..jobs.job_actor import JobActor
from ..reports.reports import Reports

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from ..jobs.operator_requests import JobRequests
    from .long_requests import OnProgress
    from .restart import Restarts

AUDITED: Final = {
    "state": "state shown",
    "delete state": "state deleted",
    "erase state": "actor erased",
    "find states": "states found",
    "export states": "states exported",
    "unsent": "messages shown",
    "retry sent": "messages retried",
    "drop sent": "messages dropped",
    "cancel run": "run cancelled",
    "retry run": "run retried",
    "approve": "approval granted",
    "deny": "approval denied",
    "queues": None,
    "failed items": "failed items shown",
    "retry items": "items retried",
    "drop items": "items dropped",
    "clear queue": "queue cleared",
    "restart": "actor restarted",
    "restart outcome": None,
    "stop": "actor stopped",
}
"""The requests about actors and their data, with the event that each leaves in the audit log if it succeeds."""

KEY_KINDS: Final[Mapping[str, Callable[[str], Key]]] = {
    "str": str,
    "int": int,
    "bytes": bytes.fromhex,
    "uuid": UUID,
    "tuple": tuple_key,
}
"""Key parsers by the request's ``kind``. Each raises ValueError on invalid text."""


Audit = Callable[..., contextlib.AbstractContextManager[dict[str, object]]]
"""Audits a block with the given fields. The block may add its results to the dict that it is given."""


def key_in(request: Mapping[str, Any]) -> Key:
    """Return the key of the actor that a request names."""
    parse = KEY_KINDS[request["kind"]]
    return parse(request["key"])


class ActorRequests:
    """Answers the requests in `AUDITED` on one node."""

    def __init__(self, reports: Reports) -> None:
        self._reports = reports
        self._durable = reports.durable

    async def answer(
        self, request: dict[str, Any], address: str, who: Identity | None, on_progress: OnProgress | None = None
    ) -> dict[str, Any]:
        """Carry out a request that `who` has sent from `address`. One that may take long gets `on_progress`."""
        what = request["what"]

        def recorded(**fields: object) -> contextlib.AbstractContextManager[dict[str, object]]:
            event = AUDITED[what]
            if event is None:
                return contextlib.nullcontext(fields)
            node = self._reports.node
            return audited(what, event, node=node.id, who=who, address=address, by=request.get("by"), **fields)

        match what:
            case "restart":
                return await self._restart(request, recorded)
            case "restart outcome":
                return await self._restarts.outcome(request["actor"])
            case "stop":
                return await self._stop(request, recorded)
            case "queues" | "failed items" | "retry items" | "drop items" | "clear queue":
                return await self._operate_on_queue(request, recorded)
            case "find states" | "export states":
                return await self._query_states(request, recorded)
            case "unsent" | "retry sent" | "drop sent":
                return await self._operate_on_unsent(request, recorded, on_progress)
            case "cancel run" | "retry run":
                return await self._cancel_or_retry(request, recorded)
            case "approve" | "deny":
                return await self._decide(request, recorded)
            case "state" | "delete state" | "erase state" if jobs := self._reports.job_desk(request["class"]):
                with recorded(actor=display(jobs.name, key_in(request))):
                    return await self._answer_about_job(jobs, what, key_in(request))
            case "erase state":
                return await self._erase(request, recorded)
            case _:
                return await self._show_or_delete(request, recorded)

    @cached_property
    def _restarts(self) -> Restarts:
        from .restart import Restarts

        return Restarts(self._reports)

    async def _restart(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        is_forced = bool(request.get("force"))
        with recorded(actor=request["actor"], force=is_forced):
            self._restarts.begin(request["actor"], is_forced=is_forced)
        return await self._restarts.outcome(request["actor"])

    async def _stop(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        from .restart import stop_actor

        is_forced = bool(request.get("force"))
        with recorded(actor=request["actor"], force=is_forced):
            await stop_actor(self._reports, request["actor"], is_forced=is_forced)
        return {}

    async def _operate_on_queue(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        with recorded(queue=request.get("queue"), ids=_ids_in(request)) as results:
            answer = await self._reports.shared.operate(request)
            results.update(ids=None, count=answer.get("count"))
        return answer

    async def _query_states(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        actor_class = self._reports.actor_class(request["class"])
        with recorded(actor_class=actor_class.name, index=request.get("index")) as results:
            answer = await self._durable.query_states(actor_class, request)
            results.update(count=len(answer.get("lines", ())))
        return answer

    async def _operate_on_unsent(
        self, request: dict[str, Any], recorded: Audit, on_progress: OnProgress | None
    ) -> dict[str, Any]:
        with recorded(ids=_ids_in(request)) as results:
            answer = await self._durable.unsent.answer(request["what"], request.get("ids"), on_progress)
            results.update(ids=_ids_in(answer))
        return answer

    async def _cancel_or_retry(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        runs = self._reports.run_desk(request["class"])
        forced = {"force": True} if request.get("force") else {}
        with recorded(actor=request["row"], ids=request["unique_id"], step=request.get("from"), **forced):
            return await runs.act(request, is_retry=request["what"] == "retry run")

    async def _decide(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        with recorded(actor=request["row"], ids=request["unique_id"], step=request["name"]):
            runs = self._reports.run_desk(request["class"])
            return await runs.decide(request, is_approved=request["what"] == "approve")

    async def _answer_about_job(self, jobs: JobRequests, what: str, key: Key) -> dict[str, Any]:
        """Answer ``ringcast state`` as for an actor that has no state, and the job as its run."""
        job = await jobs.open_job(key)
        if what == "state":
            if job is None:
                return {"stored": False}
            runs = {"count": 1, "first": [jobs.described(job)]}
            content: dict[str, Any] = {"state": None, "reminders": [], "runs": runs}
            return {"stored": True, "schema": JobActor.schema, "bytes": 0, "content": json.dumps(content)}
        if what == "delete state" and job is not None and job.status != "failed":
            raise StoreError(f"the job is {job.status}; end it with `ringcast runs cancel {job.record.id}`")
        was_stored, obstacle = await self._durable.retention.answer_erase(jobs.actor_class.name, key, None)
        if obstacle:
            raise StoreError(obstacle)
        return {"deleted" if what == "delete state" else "erased": was_stored}

    async def _erase(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        key = key_in(request)
        erasure = self._durable.erasure_of(self._reports.actor_class(request["class"]), key)
        with recorded(actor=erasure.name):
            return await erasure.run()

    async def _show_or_delete(self, request: dict[str, Any], recorded: Audit) -> dict[str, Any]:
        key = key_in(request)
        actor = self._durable.stored_actor(self._reports.actor_class(request["class"]), key)
        with recorded(actor=actor.name):
            if request["what"] == "state":
                return await actor.show()
            return await actor.delete()


def _ids_in(message: dict[str, Any]) -> str | None:
    """Return the ids in a request or response as one field for the audit log."""
    return " ".join(map(str, message.get("ids") or ())) or None
