"""Joins the dashboard's markup, style and script into one page that may load nothing else."""

import base64
import functools
import hashlib
from pathlib import Path

from starlette.responses import HTMLResponse


def page(status: int = 200) -> HTMLResponse:
    """Return the page. It holds no data, and asks for the token if its requests are refused."""
    html, policy = _assembled()
    return HTMLResponse(html, status, {"Content-Security-Policy": policy, "Referrer-Policy": "no-referrer"})


@functools.cache
def _assembled() -> tuple[str, str]:
    html = _source("html")
    policy = ["default-src 'none'", "connect-src 'self'", "img-src data:"]
    policy += ["base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'"]
    for tag, text in (("style", _source("css")), ("script", _source("js"))):
        html = html.replace(f"<{tag}></{tag}>", f"<{tag}>{text}</{tag}>")
        policy.append(f"{tag}-src 'sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}'")
    return html, "; ".join(policy)


def _source(suffix: str) -> str:
    """Return a file without its indentation, which a browser does not need."""
    lines = Path(__file__).with_name(f"page.{suffix}").read_text("utf-8").splitlines(keepends=True)
    return "".join(line.lstrip(" ") for line in lines)
