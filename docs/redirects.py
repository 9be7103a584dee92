"""Keeps the old addresses of renamed guides working. This Sphinx extension writes a forwarding page at each."""

from pathlib import Path

from sphinx.application import Sphinx

RENAMED_GUIDES = {
    "blocking": "synchronous",
    "finding": "indexes",
    "long-work": "background-handlers",
    "resumable": "workflows",
    "running": "always-on",
    "sending": "outbox",
}

# A refresh drops the address's #anchor, so it is only the fallback for browsers without scripts.
PAGE = """<!doctype html>
<meta charset="utf-8">
<title>This page has moved</title>
<link rel="canonical" href="{target}">
<script>location.replace("{target}" + location.search + location.hash)</script>
<noscript><meta http-equiv="refresh" content="0; url={target}"></noscript>
<p>This page has moved to <a href="{target}">{target}</a>.</p>
"""


def _write_pages(app: Sphinx, error: Exception | None) -> None:
    for old, new in RENAMED_GUIDES.items():
        if error is None and f"docs/guides/{new}" in app.env.found_docs:
            Path(app.outdir, f"docs/guides/{old}.html").write_text(PAGE.format(target=f"{new}.html"), "utf-8")


def setup(app: Sphinx) -> None:
    """Write the pages at the end of a build."""
    app.connect("build-finished", _write_pages)
