"""Keeps the old addresses of the manual's pages working. This Sphinx extension writes a forwarding page at each."""

from pathlib import Path

from sphinx.application import Sphinx

MOVED_PAGES = {
    "guides/approvals": "guides/runs",
    "guides/background-handlers": "guides/always-on",
    "guides/blocking": "guides/synchronous",
    "guides/debugging": "guides/testing",
    "guides/django-tasks": "guides/django",
    "guides/files": "guides/tasks",
    "guides/finding": "guides/indexes",
    "guides/hot": "guides/state",
    "guides/long-work": "guides/always-on",
    "guides/middleware": "guides/dependencies",
    "guides/models": "guides/devices",
    "guides/moves": "guides/always-on",
    "guides/resumable": "guides/workflows",
    "guides/running": "guides/always-on",
    "guides/sending": "guides/outbox",
    "guides/sql": "guides/indexes",
    "internals/journey": "internals/architecture",
    "internals/overload": "internals/architecture",
    "internals/short-jobs": "internals/architecture",
    "internals/slices": "internals/architecture",
    "internals/tasks": "internals/architecture",
    "internals/workflows": "internals/architecture",
    "operations/check": "operations/upgrade",
    "operations/containers": "operations/production",
    "operations/cpu-limits": "operations/production",
    "operations/dashboard": "operations/observe",
    "operations/metrics": "operations/observe",
    "operations/old-upgrade-steps": "operations/upgrade-steps",
    "operations/overload": "operations/on-call",
    "operations/tracing": "operations/observe",
    "reference/agent-rules": "guides/agents",
    "reference/cli": "reference/configuration",
    "reference/deletion-rules": "guides/deleting",
    "reference/durability": "guides/state",
    "reference/executor-rules": "guides/executors",
    "reference/gateway-rules": "guides/gateway",
    "reference/isolation-rules": "guides/blocking-code",
    "reference/job-rules": "guides/jobs",
    "reference/query-rules": "guides/indexes",
    "reference/run-handles": "guides/runs",
    "reference/semantics": "guides/actors",
    "reference/sending-rules": "guides/outbox",
    "reference/shared-rules": "guides/queues",
    "reference/supervision-rules": "guides/supervision",
    "reference/task-rules": "guides/tasks",
    "reference/value-rules": "guides/values",
    "reference/workflow-rules": "guides/workflows",
}
"""Maps each former page to the one that has its subject now. Both are paths in docs/, without a suffix."""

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
    for old, new in MOVED_PAGES.items():
        if error is None and f"docs/{new}" in app.env.found_docs:
            page = Path(app.outdir, f"docs/{old}.html")
            page.parent.mkdir(exist_ok=True)  # All pages of its folder may have moved.
            target = app.builder.get_relative_uri(f"docs/{old}", f"docs/{new}")
            page.write_text(PAGE.format(target=target), "utf-8")


def setup(app: Sphinx) -> None:
    """Write the pages at the end of a build."""
    app.connect("build-finished", _write_pages)
