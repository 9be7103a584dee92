"""`GatewayApp`: the ASGI app. A request is authenticated, routed, authorized, validated and sent, in that order."""

import asyncio
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from typing import Any, cast

from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response
from starlette.types import Receive, Scope, Send

from ringcast.errors import EXECUTED, MAYBE_EXECUTED, ConfigError, NotAllowed, StoreError
from ringcast.logger import get_logger

from ....actors.ref import display
from ....actors.run_operations import RunVerb
from ...links.authorization import ActorName, actor_name
from ...logs.remote_frames import with_remote_frames
from ..mounts import own_path, with_mount_point
from . import approvals, events, runs
from .access import GatewayAccess
from .bodies import as_utf8
from .disconnects import until_disconnected
from .docs_page import docs_page, sign_in_page
from .endpoints import Endpoint
from .invocation import Backend, Invocation
from .openapi import describe
from .problems import INTERNAL, Errors, Problem, check_errors, problem_of, problem_of_status
from .server_stop import watch_server
from .uploads import Upload, Uploads

_DOCS = ("docs", "docs/")


class GatewayApp:
    """Serves exposed handlers as ``/Class/key/method``. It must run on the event loop of its node or client.

    Attributes:
        is_closing: Set it when the server shuts down, to end the open event streams. Uvicorn's stop is noticed without.
    """

    def __init__(
        self,
        backend: Backend,
        endpoints: dict[tuple[str, str], Endpoint],
        access: GatewayAccess,
        errors: Errors,
        max_body: int,
        security: Mapping[str, Any] | None = None,
    ) -> None:
        check_errors(errors)
        if type(max_body) is not int or max_body < 1:
            raise ConfigError(f"max_body={max_body!r}: it takes a number of bytes, at least 1")
        self.backend = backend
        self.endpoints = endpoints
        self.access = access
        self.errors = errors
        self.max_body = max_body
        self.uploads = Uploads()
        self.document = describe(list(endpoints.values()), errors, security)
        self.is_closing = False

    @property
    def is_ready(self) -> bool:
        """Whether calls can be served now. One hosted class is enough, or a missing class would stop all others."""
        classes = {endpoint.message.class_name for endpoint in self.endpoints.values()}
        return not self.is_closing and self.backend.can_serve(classes)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serve one ASGI connection."""
        if scope["type"] == "http":
            await _Exchange(self, with_mount_point(scope), receive, send).serve()
        elif scope["type"] == "websocket":
            await send({"type": "websocket.close"})
        else:  # the application starts and stops the node
            for _ in ("startup", "shutdown"):
                await send({"type": f"{(await receive())['type']}.complete"})


class _Exchange:
    """One request and its response."""

    def __init__(self, app: GatewayApp, scope: Scope, receive: Receive, send: Send) -> None:
        self._app = app
        self._scope = scope
        self._receive = receive
        self._send = send
        self._headers = _headers_of(scope)
        self._upload = Upload(receive, app.max_body, app.uploads)
        self._request = Request(scope, self._upload.receive)
        self._is_server_stopping = watch_server(receive)
        self._user: str | None = None
        self._invocation: Invocation | None = None

    async def serve(self) -> None:
        try:
            response = await self._respond()
        except ClientDisconnect:
            return
        except Exception as error:
            response = self._response_to(error)
        finally:
            self._upload.end()
        if response is not None:
            self._app.backend.count(response.status_code)
            await response(self._scope, self._receive, self._send)

    def _response_to(self, error: Exception) -> Response:
        """Explain an error. In a variable of `serve`, the problem would keep the body until a garbage collection."""
        problem = self._explain(error)
        is_signing_in = self._user is None and self._is_browser_at_docs()
        return sign_in_page(self._app.document, problem) if is_signing_in else problem.response()

    def _is_browser_at_docs(self) -> bool:
        is_docs = self._scope["method"] == "GET" and own_path(self._scope).removeprefix("/") in _DOCS
        return is_docs and "text/html" in self._headers.get("accept", "").lower()

    async def _respond(self) -> Response | None:
        """Return the response, or None after sending a stream."""
        app = self._app
        who, user = await app.access.identify(self._request, self._headers)
        self._user = self._upload.user = user
        app.access.admitted(self._request, user)
        root = self._scope.get("root_path", "").rstrip("/")
        path = own_path(self._scope).removeprefix("/")
        if path == "openapi.json" or path in _DOCS:
            self._require_method(("GET", "HEAD"))
            document = {**app.document, "servers": [{"url": root or "/"}]}
            return (
                docs_page(document, has_script=self._is_browser_at_docs()) if path in _DOCS else JSONResponse(document)
            )
        class_name, _, rest = path.partition("/")
        key, _, method = rest.rpartition("/")  # a key may contain slashes
        if not key or (endpoint := app.endpoints.get((class_name, method))) is None:
            before, _, id = rest.rpartition(runs.SEPARATOR)
            key, _, method = before.rpartition("/")
            if not key or not (endpoint := app.endpoints.get((class_name, method))) or not endpoint.has_runs:
                raise Problem(404, f"There is no such handler. Paths are /Class/key/method; {root}/docs lists them.")
            return await self._respond_for_run(who, user, endpoint, key, id)
        self._require_method(endpoint.methods)
        is_start = endpoint.has_runs and "respond-async" in self._headers.get("prefer", "").lower()
        actor = actor_name(endpoint.message.class_name, endpoint.key_from(key), "start" if is_start else None)
        await app.access.authorize(who, actor, method)
        invocation = await self._read_invocation(endpoint, actor.key, user)
        self._invocation = invocation
        encode = partial(_encode, endpoint)
        if endpoint.message.streams:
            await self._send_events(who, actor, app.backend.stream(invocation), lambda item: b"data: " + encode(item))
            return None
        if endpoint.has_runs and invocation.is_told:
            return await self._call(who, actor, runs.start_run(app.backend, invocation, f"{root}/{path}"))
        call = app.backend.call(invocation)
        call = self._call(who, actor, call) if app.access.asks_again else call
        result = await (until_disconnected(call, self._receive) if endpoint.has_runs else call)
        if invocation.is_told:
            return Response(None, 202, {"Preference-Applied": "respond-async"})
        return Response(None, 204) if result is None else Response(encode(result), media_type="application/json")

    async def _respond_for_run(self, who: Any, user: str, endpoint: Endpoint, key: str, id: str) -> Response | None:
        """Do the same for the address of a run."""
        app = self._app
        query = self._request.query_params
        about_approvals = approvals.approval_operation(self._scope["method"], query)
        if about_approvals is None:
            self._require_method(runs.METHODS)
        operation: RunVerb = "follow" if "text/event-stream" in self._headers.get("accept", "").lower() else "result"
        operation = "cancel" if self._scope["method"] == "DELETE" else about_approvals or operation
        actor = actor_name(endpoint.message.class_name, endpoint.key_from(key), operation)
        await app.access.authorize(who, actor, endpoint.message.name)
        self._invocation = Invocation(endpoint, actor.key, None, user, self._headers, 0)
        run = runs.RunAddress(app.backend, self._invocation, id)
        if about_approvals is not None:
            return await self._call(who, actor, approvals.respond(run.handle, operation, self._request))
        if operation == "cancel":
            if (children := query.get("children", "false")) not in ("true", "false"):
                raise Problem(422, "`children=` takes true or false.")
            return await self._call(who, actor, run.cancel(children == "true"))
        if operation == "result":
            showing = self._call(who, actor, run.show(partial(_encode, endpoint), self._explain))
            return cast("Response", await until_disconnected(showing, self._receive))
        opening = self._call(who, actor, run.events(self._headers.get("last-event-id") or query.get("after") or None))
        await self._send_events(who, actor, await until_disconnected(opening, self._receive), runs.event_lines)
        return None

    async def _send_events(
        self, who: Any, actor: ActorName, items: events.StreamItems, encode: Callable[[Any], bytes]
    ) -> None:
        self._app.backend.count(200)
        recheck = partial(self._recheck, who, actor)
        await events.send_events(
            items, self._receive, self._send, encode=encode, recheck=recheck, explain=self._explain
        )

    def _require_method(self, methods: tuple[str, ...]) -> None:
        if self._scope["method"] not in methods:
            raise Problem(405, f"Use {' or '.join(methods)} for this path.", headers={"Allow": ", ".join(methods)})

    async def _read_invocation(self, endpoint: Endpoint, key: Any, user: str) -> Invocation:
        """Read the request, and validate it within the user's share of the event loop's time."""
        backend = self._app.backend
        body = as_utf8(await self._body(endpoint))
        self._request = Request(self._scope)  # the former one would keep the body for as long as the call takes
        quota = backend.quota_of(user)
        async with quota.queue:
            await quota.allowed()
            await self._upload.wait_for_validation()
        self._upload.end()
        return quota.charge(Invocation, endpoint, key, body, user, self._headers, backend.max_values())

    async def _body(self, endpoint: Endpoint) -> bytes:
        query = self._scope.get("query_string", b"")
        if self._scope["method"] == "GET":
            return endpoint.body_from_query(query)
        if query:  # ignoring it would silently run the handler with its defaults
            raise Problem(422, "A POST takes its arguments as a JSON object in the body, not in the query.")
        return await self._request.body()

    async def _call[T](self, who: Any, actor: ActorName, calling: Coroutine[Any, Any, T]) -> T:
        """Await a call, and give it up if the gateway's hook refuses it while it waits."""
        call = asyncio.create_task(calling)
        try:
            while not (await asyncio.wait([call], timeout=events.RECHECK))[0]:
                await self._reauthorize(who, actor)
            return call.result()
        finally:
            call.cancel()  # of one that has ended, this silences the unused exception
            del call  # its exception refers to this frame, and the cycle would keep the arguments

    async def _recheck(self, who: Any, actor: ActorName) -> None:
        """Raise if an open stream must end."""
        if self._app.is_closing or self._is_server_stopping():
            raise Problem(503, "The gateway is shutting down. Open the stream again.", MAYBE_EXECUTED)
        await self._reauthorize(who, actor)

    async def _reauthorize(self, who: Any, actor: ActorName) -> None:
        """Ask the gateway's hook about a call that is under way. The nodes' own hooks have their `Reauthorizer`."""
        assert self._invocation is not None
        if not self._app.access.asks_again:
            return
        try:
            try:
                await self._app.access.authorize(who, actor, self._invocation.message.name)
            except Exception:
                self._invocation.is_revoked = True
                raise
        except (Problem, NotAllowed) as refusal:
            refusal.certainty = MAYBE_EXECUTED
            raise
        except HTTPException as refusal:
            raise problem_of_status(refusal, MAYBE_EXECUTED) from refusal
        except Exception as error:
            raise Problem(500, INTERNAL, MAYBE_EXECUTED) from error

    def _explain(self, error: Exception) -> Problem:
        """Return the problem for an error. Audit it if it is a refusal, and log it if its cause is withheld."""
        app = self._app
        invocation = self._invocation
        if isinstance(error, Problem):
            problem = error
        elif invocation is not None:
            message = invocation.message
            is_repeatable = message.options.read_only or invocation.idempotency_key is not None
            actor = display(message.class_name, invocation.key)
            problem = problem_of(error, actor, message.name, app.errors, is_repeatable=is_repeatable)
        elif isinstance(error, HTTPException):  # from a hook
            problem = problem_of_status(error)
        else:
            problem = Problem(403, str(error)) if isinstance(error, NotAllowed) else Problem(500, INTERNAL)
        if problem.status in (401, 403) or self._user is None:
            app.access.refused(self._request, self._user, problem.detail)
        if problem.status >= 500:
            log = get_logger("ringcast").bind(node=app.backend.name(), path=self._scope["path"], status=problem.status)
            if invocation is not None:
                log = log.bind(handler=f"{invocation.message.class_name}.{invocation.message.name}")
            if problem.detail == INTERNAL or isinstance(error, StoreError):
                cause = error.__cause__ if error is problem else error
                log.error("an HTTP call failed", exc_info=with_remote_frames(cause or error))
            else:
                log.debug("an HTTP call got no reply", error=str(error))
        return problem


_DECLARE = "Declare all that the handler returns, as in `-> Model | dict[str, str]`, or raise `HTTPException`."


def _encode(endpoint: Endpoint, value: Any) -> bytes:
    try:
        return endpoint.result.write(value)
    except Exception as error:  # pydantic's `ValueError` must not match the application's `errors`
        error.add_note(_DECLARE)
        raise Problem(500, INTERNAL, EXECUTED) from error


def _headers_of(scope: Scope) -> Mapping[str, str]:
    """Return the headers by name, with repeated ones joined."""
    headers: dict[str, str] = {}
    for raw_name, raw_value in scope["headers"]:
        name = raw_name.decode("latin-1")
        value = raw_value.decode("latin-1")
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers
