"""Measure how test nodes withstand unauthenticated peers, replays and hostile clients: ``make hostile``.

Runs every scenario and prints one table of figures and promises. ``python -m tests.faults.hostile NAME …`` selects
scenarios; ``--inputs`` sets the number of corrupted inputs. Exits with 1 if a promise is broken; figures of speed
get no verdict.
"""

from __future__ import annotations

import argparse
import os
import sys
import time
from collections.abc import Callable, Coroutine
from typing import Any

from rich.console import Console
from rich.table import Table

from benchmarks.calls.command import measure
from benchmarks.calls.rows import Work, elapsed
from ringcast import run
from ringcast.security.channels import LINKS, MEMBERSHIP
from tests.faults.chaos.figures import Figure
from tests.faults.hostile import client as hostile_client
from tests.faults.hostile import flood as hostile_flood
from tests.faults.hostile import gossip as hostile_gossip
from tests.faults.hostile import membership as hostile_membership
from tests.faults.hostile import parsers as hostile_bytes
from tests.faults.hostile import rotation as hostile_rotation
from tests.faults.hostile import stored as hostile_stored
from tests.faults.hostile import tls as hostile_tls
from tests.faults.hostile.lan import measured as lan
from tests.namespaces import why_not


async def tls(inputs: int) -> list[Figure]:
    figures = await hostile_tls.matrix()
    lines: list[Figure] = []
    for channel, name in ((LINKS, "links"), (MEMBERSHIP, "membership")):
        tried = [attempt for attempt in figures.attempts if attempt.channel == channel.decode()]
        refused = [attempt for attempt in tried if attempt.refused and attempt.seconds <= hostile_tls.LIMIT]
        slowest = max(attempt.seconds for attempt in tried)
        text = f"{len(refused)} of {len(tried)}, the last after {slowest:.2f} s"
        lines.append(Figure(f"TLS matrix, {name}: refused", text, "9 of 9, 3.5 s", len(refused) == len(tried) == 9))
    decoded = f"{figures.decoded}, members untouched: {'yes' if figures.is_untouched else 'no'}"
    return [*lines, Figure("TLS matrix: reached a decoder", decoded, "0", figures.is_met)]


async def data(inputs: int) -> list[Figure]:
    figures = await hostile_bytes.before_authentication(inputs)
    what = f"{figures.inputs:,} damaged inputs before authentication"
    text = f"{figures.taken} taken, {len(figures.crashes)} crashes {' '.join(figures.crashes[:1])}".strip()
    return [
        Figure(what, text, "0, 0", figures.taken == 0 and not figures.crashes),
        Figure("  memory growth", f"{figures.grown_mib:.1f} MiB", "<= 64 MiB", figures.grown_mib <= 64),
        Figure("  largest allocation", f"{figures.largest_kib:.1f} KiB", "<= 64 KiB", figures.largest_kib <= 64),
    ]


async def gossip(inputs: int) -> list[Figure]:
    figures = await hostile_gossip.gossip(100_000)
    replayed = figures.replayed_accepted + figures.restarted_accepted
    return [
        Figure(
            f"{figures.sent:,} damaged datagrams at a port: accepted",
            f"{figures.damaged_accepted}, {figures.grown_mib:.1f} MiB, {figures.lost} members lost",
            "0, <= 64 MiB, 0",
            figures.damaged_accepted == figures.lost == 0 and figures.grown_mib <= 64,
        ),
        Figure(
            f"{figures.sent:,} captured datagrams again, and after a restart",
            f"{replayed} accepted (the first time: {figures.true_accepted:,})",
            "0",
            replayed == 0 and figures.true_accepted == figures.sent,
        ),
    ]


async def storm(inputs: int) -> list[Figure]:
    figures = await hostile_membership.storms()
    idle, attacked = figures.idle.p99 * 1e3, figures.attacked.p99 * 1e3
    what = f"{figures.half_open} half-open, {figures.handshakes} handshakes/s: changes of the view"
    return [
        Figure(what, f"{figures.changes}", "0", figures.is_met),
        Figure("  p99 of asks", f"x {figures.factor:.2f} ({idle:.1f} -> {attacked:.1f} ms)"),
    ]


async def client(inputs: int) -> list[Figure]:
    figures = await hostile_client.storm()
    return [
        Figure(
            f"{figures.sent:,} worst-case frames of a client, {figures.calls:,} calls handled: memory",
            f"{figures.grown_mib:.1f} MiB",
            "<= 128 MiB",
            figures.grown_mib <= 128,
        ),
        Figure("  others' p99", f"x {figures.factor:.2f}"),
    ]


async def rotation(inputs: int) -> list[Figure]:
    figures = await hostile_rotation.rotation()
    text = f"{figures.failed} of {figures.asks} asks failed, {figures.evicted} members evicted"
    return [
        Figure("the secret rotated under 200 asks/s, five nodes", text, "0, 0", not figures.failed + figures.evicted)
    ]


async def network(inputs: int) -> list[Figure]:
    what = "a LAN of four namespaces finds itself"
    reason = why_not()
    if reason is not None:
        return [Figure(what, reason, "no stranger is heard")]
    figures = lan()
    decoded = f"{len(figures.decoded)} ({figures.strangers} datagrams and connections refused)"
    return [
        Figure(what, f"{figures.seconds:.2f} s"),
        Figure("  another secret, and none: reached a decoder", decoded, "0", not figures.decoded),
    ]


async def cost(inputs: int) -> list[Figure]:
    """Measure asks with and without TLS, and a handshake, each in new processes."""
    works = [Work("remote", "plain", "clear"), Work("remote", "plain"), Work("remote", "connect")]
    costs, notes, has_failed = await measure(works, rounds=15, scale=1)
    if has_failed:
        raise RuntimeError(" ".join(notes))
    clear, encrypted, connecting = (elapsed(costs[work]) for work in works)
    ratio, handshake = clear / encrypted, connecting / 1000
    return [
        Figure("asks with TLS compared with asks without", f"x {ratio:.2f}"),
        Figure("connect, TLS, hello and a first ask", f"{handshake:.1f} ms"),
    ]


CHECKS: dict[str, Callable[[int], Coroutine[Any, Any, list[Figure]]]] = {
    "network": network,
    "tls": tls,
    "data": data,
    "gossip": gossip,
    "storm": storm,
    "client": client,
    "flood": lambda inputs: hostile_flood.flood(),
    "queries": lambda inputs: hostile_stored.queries(),
    "runs": lambda inputs: hostile_stored.runs(),
    "rotation": rotation,
    "cost": cost,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="make hostile", description=__doc__)
    parser.add_argument("checks", nargs="*", metavar="NAME", help=f"any of {' '.join(CHECKS)}; default all")
    parser.add_argument("--inputs", type=int, default=100_000, help="damaged inputs for `data` [default 100000]")
    given = parser.parse_args()
    unknown = set(given.checks) - CHECKS.keys()
    if unknown:
        parser.error(f"there is no {', '.join(sorted(unknown))}")
    os.environ.setdefault("RINGCAST_LOG", "critical")
    console = Console(width=None if sys.stdout.isatty() else 150)
    table = Table("attack", "figure", "promise", "kept", title="effects of hostile peers")
    is_broken = False
    for name in given.checks or CHECKS:
        began = time.monotonic()
        for line in run(CHECKS[name](given.inputs)):
            table.add_row(line.what, line.measured, line.promise, line.verdict)
            is_broken |= line.is_kept is False
        console.print(f"{name}: {time.monotonic() - began:.0f} s", style="dim")
    console.print(table)
    return 1 if is_broken else 0


if __name__ == "__main__":
    sys.exit(main())
