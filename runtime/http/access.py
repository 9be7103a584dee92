"""Decides who may see the dashboard: whoever has the token or, if there is none, users of this machine."""

import hmac
from collections.abc import Callable
from ipaddress import ip_address

from starlette.requests import Request
from starlette.responses import JSONResponse, Response

from ringcast.security.audit import audit_refusal

from ...discovery.transport.address import host_and_port, is_loopback

_PROXY_HEADERS = ("forwarded", "x-forwarded-for", "x-forwarded-host", "x-real-ip")

COOKIE_SECONDS = 400 * 86_400
"""The longest life that browsers give a cookie."""

NO_TOKEN = (
    "Without a token, the dashboard is served only on a port of its own, to requests for localhost or 127.0.0.1. "
    "Run `ringcast dashboard` on your own machine, or give this server a token: --http-token FILE, "
    "RINGCAST_HTTP_TOKEN_FILE, or operations(node, token_file=FILE)."
)


def is_local(request: Request) -> bool:
    """Return whether a request came directly from this machine. Checking ``Host`` defeats DNS rebinding."""
    try:
        host, _ = host_and_port(request.headers.get("host", ""))
    except ValueError:
        return False
    server = request.scope.get("server")
    return (
        is_loopback(host)
        and server is not None
        and is_loopback(server[0])
        and not (request.client is not None and _is_remote(request.client.host))
        and not any(name in request.headers for name in _PROXY_HEADERS)
    )


def _is_remote(host: str) -> bool:
    try:
        return not ip_address(host).is_loopback
    except ValueError:  # a test client
        return False


class DashboardAccess:
    """Checks requests for the page and its data."""

    def __init__(self, token: str | None, *, is_public: bool, node: Callable[[], str | None] = lambda: None) -> None:
        """`is_public` means that other machines may reach the routes. `node` names the node in the audit log."""
        self._token = token
        self._is_public = is_public
        self._node = node
        # All ports of a host share cookies, so the name depends on the token. Workers derive the same cookie.
        self._cookie = f"ringcast-{self._derived('name')[:8]}"
        self._session = self._derived("session")

    @property
    def audience(self) -> str:
        """A description of the users who may see the dashboard."""
        if self._token is not None:
            return "open to whoever has the token"
        return (
            "off without a token; use `ringcast dashboard`" if self._is_public else "open to every user of this machine"
        )

    def refusal(self, request: Request) -> Response | None:
        """Return the response that refuses the request, or None if it is allowed."""
        if self._token is None:
            return self._refuse(request, 403, NO_TOKEN) if self._is_public or not is_local(request) else None
        scheme, _, given = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() == "bearer":
            return None if _equal(given.strip(), self._token) else self._refuse(request, 401, "The token is wrong.")
        if _equal(request.cookies.get(self._cookie, ""), self._session):
            return None
        return self._refuse(request, 401, "The dashboard needs its token, as `Authorization: Bearer`.")

    def admit(self, request: Request) -> None:
        """Record an allowed request in the audit log. Without a token there is no identity to record."""
        if self._token is not None:
            self._audit("http admitted", request)

    async def sign_in(self, request: Request) -> Response:
        """Answer an allowed request with a cookie. Without a path, browsers limit it to the mount point."""
        response = Response(status_code=204)
        is_tls = request.scope["scheme"] == "https" or request.headers.get("origin", "").startswith("https:")
        response.set_cookie(
            self._cookie, self._session, COOKIE_SECONDS, path=None, secure=is_tls, httponly=True, samesite="strict"
        )
        return response

    def _refuse(self, request: Request, status: int, reason: str) -> Response:
        self._audit("http refused", request, reason)
        return JSONResponse({"error": reason}, status, {"WWW-Authenticate": "Bearer"} if status == 401 else None)

    def _audit(self, event: str, request: Request, reason: str | None = None) -> None:
        address = request.client and request.client.host
        audit_refusal(event, node=self._node(), address=address, path=request.scope["path"], reason=reason)

    def _derived(self, purpose: str) -> str:
        return hmac.new((self._token or "").encode(), purpose.encode(), "sha256").hexdigest()


def _equal(given: str, expected: str) -> bool:
    return given.isascii() and hmac.compare_digest(given, expected)
