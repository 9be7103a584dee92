"""The table of a service's requests beside background work."""

from benchmarks.harness.comparison import markdown
from benchmarks.overload import host

LOADS = {
    "jobs of PgQueuer": ("pgqueuer", 5000),
    "async jobs": ("jobs", 5000),
    "tells": ("tells", 20_000),
    "tells to durable actors": ("durable_tells", 10_000),
    "due reminders": ("reminders", 10_000),
    "sent workflows": ("workflows", 10_000),
}
SECONDS = 12


def _median_and_p99(sorted_seconds: list[float]) -> str:
    median = sorted_seconds[len(sorted_seconds) // 2]
    p99 = sorted_seconds[int(0.99 * len(sorted_seconds))]
    return f"{median * 1e3:,.0f}, {p99 * 1e3:,.0f} ms"


def table(is_quick: bool) -> str:
    lines: list[list[str]] = []
    for title, (load, size) in {"None": ("idle", 1), **LOADS}.items():
        count = min(size, 300) if is_quick else size
        result = host.measure(load, count, 1 if is_quick else SECONDS)
        latencies = [_median_and_p99(result.latencies[route]) for route in host.ROUTES]
        name = title if load == "idle" else f"{count:,} {title}"
        lines.append([name, f"{result.per_second:,.0f} /s", *latencies])
    return markdown(["Background work", "Completed", "Three queries: median, p99", "Ask: median, p99"], lines)
