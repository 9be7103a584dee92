"""Decides who may use the gateway, and records the decisions in the audit log."""

import inspect
from collections.abc import Callable, Mapping
from typing import Any, cast
from uuid import UUID

from starlette.requests import Request

from ringcast._timing.clock import monotonic
from ringcast.errors import ConfigError
from ringcast.security.audit import audit, audit_refusal

from ...links.authorization import ActorName
from ..access import is_local
from .hooks import LOOPBACK_ONLY, OMITTED, Authenticate, AuthorizeUser, Default
from .problems import Problem

ANONYMOUS = "anonymous"
NAME_MAX = 320
AUDIT_PERIOD = 60.0
"""Seconds for which further admissions of one user from one address are not recorded."""
AUDITED_MAX = 10_000


class GatewayAccess:
    """Applies one gateway's hooks."""

    def __init__(
        self,
        authenticate: Authenticate | Default | None,
        authorize: AuthorizeUser | Default | None,
        node: Callable[[], str],
        *,
        authorize_once: bool = False,
    ) -> None:
        """Take the hooks, and a getter for the id of the serving node."""
        self._is_local = authenticate is LOOPBACK_ONLY
        self._authenticate = None if isinstance(authenticate, Default) else authenticate
        self._authorize = None if isinstance(authorize, Default) else authorize
        for name, hook in (("authenticate", self._authenticate), ("authorize", self._authorize)):
            if hook is not None and not callable(hook):
                raise ConfigError(f"{name}= takes a function or None, not a {type(hook).__name__}")
        if not isinstance(authorize_once, bool):
            raise ConfigError(f"authorize_once={authorize_once!r:.100}: it takes True or False")
        if authenticate is OMITTED:
            raise ConfigError(
                "the gateway needs authenticate=, because behind a proxy it cannot tell local requests from others: "
                "pass a function that returns the request's user, or authenticate=None to serve everyone"
            )
        if self._authenticate is not None and isinstance(authorize, Default):
            raise ConfigError(
                "the gateway needs authorize=, or each user could call the actors of all others: pass a rule such as "
                "authorize=lambda user, actor, method: actor.key == user, or authorize=None to allow all calls"
            )
        self._node = node
        self._authorize_once = authorize_once
        self._audited: set[tuple[str, str | None]] = set()
        self._period_end = 0.0

    async def identify(self, request: Request, headers: Mapping[str, str]) -> tuple[Any, str]:
        """Return the result of `authenticate` and the user's name, or raise a 401 or 403 `Problem`."""
        if self._is_local and not is_local(request):
            raise Problem(
                403,
                "This gateway serves only direct requests on the loopback. "
                "To serve others, start it with --authenticate MODULE:FUNCTION, or --authenticate none.",
            )
        if "origin" in headers and request.method == "POST" and _may_be_forged(headers):
            raise Problem(403, "A POST from another origin needs Content-Type: application/json.")
        if self._authenticate is None:
            return None, ANONYMOUS
        who = await _result(self._authenticate(request))
        if who is None or who is False or who == "":
            raise Problem(401, "The request has no valid credentials.", headers={"WWW-Authenticate": "Bearer"})
        return who, _name_of(who)

    @property
    def asks_again(self) -> bool:
        """Whether there is an `authorize` hook that is asked again while a request waits or a stream is open."""
        return self._authorize is not None and not self._authorize_once

    async def authorize(self, who: Any, actor: ActorName, method: str) -> None:
        """Raise a 403 `Problem` unless the hook returns True."""
        if self._authorize is not None and (verdict := await _result(self._authorize(who, actor, method))) is not True:
            reason = verdict if verdict and isinstance(verdict, str) else "This user may not make this call."
            raise Problem(403, reason, name="NotAllowed")

    def admitted(self, request: Request, name: str) -> None:
        """Record that a user was let in, once per address and period."""
        if (now := monotonic()) > self._period_end or len(self._audited) >= AUDITED_MAX:
            self._audited.clear()
            self._period_end = now + AUDIT_PERIOD
        if (visitor := (name, _address(request, "client"))) not in self._audited:
            self._audited.add(visitor)
            audit("http admitted", node=self._node(), who=name, address=visitor[1], service="gateway")

    def refused(self, request: Request, name: str | None, reason: str) -> None:
        """Record a refusal."""
        address = _address(request, "client")
        path = request.scope["path"]
        audit_refusal(
            "http refused", node=self._node(), who=name, address=address, service="gateway", path=path, reason=reason
        )


async def _result(returned: Any) -> Any:
    return await returned if inspect.isawaitable(returned) else returned


def _name_of(who: Any) -> str:
    name = cast("Mapping[str, Any]", who).get("name") if isinstance(who, Mapping) else getattr(who, "name", who)
    if isinstance(name, bool) or not isinstance(name, str | int | UUID) or not 0 < len(str(name)) <= NAME_MAX:
        raise TypeError(
            f"authenticate must return None, a user's unique name (a str of up to {NAME_MAX} characters, an int or a "
            f"UUID), or an object that has it as `name`"
        )
    return str(name)


def _address(request: Request, end: str) -> str | None:
    return (request.scope.get(end) or (None,))[0]


def _may_be_forged(headers: Mapping[str, str]) -> bool:
    """Return whether a page of another origin could have sent this POST, with cookies and without a CORS preflight."""
    is_json = headers.get("content-type", "").partition(";")[0].strip().lower() == "application/json"
    return not is_json and headers["origin"].partition("://")[2] != headers.get("host")
