"""`ExposedTasks`: submits tasks on behalf of clients and limited nodes.

Such a caller only names a function. This node must have declared it with ``@task(expose=True)``, and the declaration
sets the options. For credentials and `authorize`, the module takes the place of an actor's class, the function that of
its method, and the key is `TASK_KEY`. Arguments and results are sealed, as those of a client's calls are.
"""

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.errors import NOT_SENT, CodecError, MailboxFull, NotAllowed

from ...activation.turns.carry import CARRIED_MAX
from ...links.link import PeerLink
from ...links.revocation import PAUSE, reauthorize
from ...transport import rpc
from ..api import Tasks
from ..dispatch.dispatcher import Dispatcher
from ..options import declaration_of, declared

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from ...config import NodeConfig
    from ...links.authorization import AuthorizationGuard
    from ...links.calls import OutstandingCall
    from ...links.sealed_calls import SealedCodec
    from ...routing.node_calls import NodeCalls
    from ...routing.router import Router

TASK_KEY = "ringcast:task"
"""The key by which a call, a credential or `authorize` tells a task from a message to an actor."""


def not_exposed(name: str, where: str) -> NotAllowed:
    """Return the error for a function that is unknown or not exposed. Callers cannot tell the two apart."""
    return NotAllowed(
        f"task {name:.300} is not exposed on {where}: declare it with @task(expose=True) in a module imported there"
    )


def exposed(name: str) -> Callable[..., Any] | None:
    """Return the function of that name if this process exposes it."""
    function = declared(name)
    declaration = declaration_of(function)
    return function if declaration is not None and declaration.is_exposed else None


class ExposedTasks:
    """The exposed tasks of one node."""

    def __init__(
        self,
        dispatcher: Callable[[], Dispatcher],
        calls: NodeCalls,
        guard: AuthorizationGuard,
        seals: SealedCodec,
        config: NodeConfig,
        router: Router,
    ) -> None:
        """Register the RPC methods for limited nodes. `dispatcher` must refuse if this node is limited itself."""
        self._tasks = Tasks(dispatcher, {"keep": False})
        self._router = router
        self._guard = guard
        self._seals = seals
        self._config = config
        self._pending: dict[PeerLink, dict[int, asyncio.Task[Any]]] = {}
        self._pending_bytes = 0
        calls.serve_limited(rpc.RUN_TASK, self._run)
        calls.serve_limited(rpc.CANCEL_TASK, self._cancel)
        guard.open_rpc_methods.update((rpc.RUN_TASK.name, rpc.CANCEL_TASK.name))

    def run_for_client(self, call: OutstandingCall, caller: Identity, name: str, sealed: bytes, carried: str) -> None:
        """Run a task for a call that the guard has allowed. The task is cancelled if the call ends first."""

        def on_done(task: asyncio.Task[Any]) -> None:
            try:
                call.set_result(self._seals.seal(task.result()))
            except BaseException as error:  # the task's outcome, not an interruption of this callback
                call.fail(error)

        try:
            task = self._submit(name, sealed, carried)
        except Exception as error:
            if isinstance(error, NotAllowed):
                self._guard.record_refusal(caller, error)
            call.fail(error)
        else:
            task.add_done_callback(on_done)
            call.add_done_callback(lambda _: task.cancel())

    def _submit(self, name: str, sealed: bytes, carried: str) -> asyncio.Task[Any]:
        function = exposed(name)
        if function is None:
            raise not_exposed(name, "the node to which the client is connected")
        args, kwargs = self._seals.arguments(sealed)
        carry = self._router.carry
        if carry is None:
            return self._tasks.submit(function, *args, **kwargs)
        return carry.context_with(carried).run(self._tasks.submit, function, *args, **kwargs)

    async def _run(
        self, link: object, number: object, name: object, sealed: object, carried: object = ""
    ) -> bytes | None:
        """Run a task for a limited node, whose link the guard has inserted. Return None if it is not exposed here."""
        if not (
            isinstance(link, PeerLink)
            and type(number) is int
            and type(name) is str
            and type(sealed) is bytes
            and type(carried) is str
            and len(carried) <= CARRIED_MAX
        ):
            raise CodecError("malformed request to run a task; check the sender's version of ringcast")
        caller = link.identity
        connection = link.connection
        config = self._config
        if caller is None:
            return None
        if exposed(name) is None:
            self._guard.record_refusal(caller, not_exposed(name, f"node {link.node_id}"))
            return None
        module, _, function = name.partition(":")
        self._authorize(caller, module, function)

        pending = self._pending.get(link, {})
        if number in pending or len(pending) >= config.client_calls or self._pending_bytes > config.in_flight_bytes:
            raise MailboxFull(
                f"node {link.node_id} holds too many tasks of limited nodes: submit fewer at a time", certainty=NOT_SENT
            )
        task = self._submit(name, sealed, carried)
        pending[number] = task
        self._pending[link] = pending
        self._pending_bytes += len(sealed)
        try:
            # A task can run for long, and the caller may lose its connection or its permission meanwhile.
            while link.connection is connection:
                done, _ = await asyncio.wait([task], timeout=PAUSE)
                if done:
                    break
                error = reauthorize(self._guard, caller, module, TASK_KEY, function)
                if error is not None:
                    raise error
            if not task.done() or task.cancelled():
                return None
            return self._seals.seal(task.result())
        finally:
            task.cancel()
            self._pending_bytes -= len(sealed)
            del pending[number]
            if not pending:
                del self._pending[link]

    def _authorize(self, caller: Identity, module: str, function: str) -> None:
        try:
            self._guard.check(caller, module, TASK_KEY, function)
        except NotAllowed as refused:
            self._guard.record_refusal(caller, refused)
            raise

    async def _cancel(self, link: PeerLink, number: int) -> None:
        if (task := self._pending.get(link, {}).get(number)) is not None:
            task.cancel()
