"""Joins the dashboard's markup, style and script into one page that may load nothing else."""

import base64
import functools
import hashlib
import re
from pathlib import Path

from starlette.responses import HTMLResponse

# These patterns need to understand only the page's own files. They match literals in order to leave them unchanged.
# A test checks that the script has no literal of another form.
_NEEDLESS = {
    "html": re.compile(
        r"""
        \n(?=</?(?:section|div|p|h2|form|main|meta|head|body)\b)
        | </p>(?=\n</?(?:section|div|p|ul|form)\b)    # these tags end a paragraph
        | (?<==)"(?P<literal>[\w-]+)"                 # a value of one word needs no quotes
        """,
        re.VERBOSE,
    ),
    "css": re.compile(
        r"""(?P<literal>"[^"]*") | /\*.*?\*/ | ;\s*(?=}) | (?<=[{};:,>])\s+ | \s+(?=[{}>])""", re.VERBOSE
    ),
    "js": re.compile(
        r"""
        (?P<literal>
            "[^"\n]*"
            | `[^`]*`                                 # a template, which must not have another one inside it
            | (?<=[=(?:>])[ ]?/(?![/*])[^/\n]+/       # a regular expression
        )
        | [ ]?//.* | /\*.*?\*/
        | (?<=[,;:={}()\[\]?&|<>*])[ ] | [ ](?=[:={}()\[?&|<>*!"`])
        | (?<!\w)\n | \n(?!\w) | [,;]\s*(?=})      # so each statement needs its semicolon
        | ,\s*(?=\]) | \b(?P<const>const)\b
        | [ ](?=[+-][ ]) | (?<=[ ][+-])[ ](?![+-])
        """,
        re.VERBOSE,
    ),
}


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
    """Return a file without the comments, spaces and quotes that a browser does not need."""
    lines = Path(__file__).with_name(f"page.{suffix}").read_text("utf-8").splitlines(keepends=True)
    text = "".join(line.lstrip(" ") for line in lines)
    return _NEEDLESS[suffix].sub(_shortened, text)


def _shortened(match: re.Match[str]) -> str:
    return "let" if match.lastgroup == "const" else match["literal"] or ""
