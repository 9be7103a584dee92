"""`ringcast doctor`: runs the connectivity checks and prints their findings."""

import asyncio
import sys
from dataclasses import replace

import click

from ringcast.security.variables import variable

from .environment import original_environment
from .findings import Finding, Level, findings
from .network_interfaces import Interface, addresses_in_use, interfaces
from .options import QueryOptions, Seconds, checked_address, cluster_options, print_json
from .tables import print_line

_MARKS = {Level.OK: "ok      ", Level.WARNING: "warning ", Level.PROBLEM: "PROBLEM "}


@click.command()
@click.option(
    "--node",
    "nodes",
    metavar="HOST:PORT",
    multiple=True,
    callback=checked_address,
    help="Also check the node at this address. May be repeated.",
)
@click.option(
    "--seconds",
    type=Seconds(min=0),
    default=3.0,
    show_default=True,
    help="Seconds to listen for zeroconf announcements.",
)
@click.option(
    "--interface",
    "only",
    metavar="ADDRESS",
    multiple=True,
    help="Test only the interface with this IPv4 address. May be repeated.",
)
@cluster_options
def doctor(options: QueryOptions, nodes: tuple[str, ...], seconds: float, only: tuple[str, ...]) -> None:
    """Diagnose why nodes cannot find or reach each other.

    Tests multicast on the cluster's network interfaces, listens for announcements, and checks every discovered or
    specified node over TCP and UDP. Reports the split-brain policy in effect and the failures that the cluster would
    survive, checks that declared GPUs exist, and suggests a fix for each problem. Exits with code 1 if there is a
    problem.
    """
    trust = replace(options, node=nodes[0] if nodes else None).trust_in_use()
    in_use = only or addresses_in_use(variable("RINGCAST_LISTEN"), nodes, has_secret=trust.is_named)
    on = _select_interfaces(in_use)
    environment = original_environment()
    found = asyncio.run(findings(trust, nodes, on, environment, seconds=seconds, limit=options.timeout))
    counts = {level: sum(finding.level is level for finding in found) for level in Level}
    if options.as_json:
        print_json({"counts": counts, "findings": [finding.shown() for finding in found]})
    else:
        _show(found, counts[Level.PROBLEM], counts[Level.WARNING])
    if counts[Level.PROBLEM]:
        sys.exit(1)


def _select_interfaces(only: tuple[str, ...]) -> list[Interface]:
    known = interfaces()
    for address in only:
        if not any(interface.address == address for interface in known):
            there = ", ".join(f"{interface.address} ({interface.name})" for interface in known)
            raise click.BadParameter(f"{address!r} is not an address of this machine; available: {there}")
    return [interface for interface in known if not only or interface.address in only]


def _show(found: list[Finding], problems: int, warnings: int) -> None:
    for finding in found:
        bad = finding.level is Level.PROBLEM
        print_line(f"{_MARKS[finding.level]}{finding.about}: {finding.found}", bad=bad)
        if finding.todo:
            print_line(f"        -> {finding.todo}")
    print_line("These checks cover the network and the members. For actors and jobs, run `ringcast status`.")
    print_line(f"{problems} problem(s), {warnings} warning(s)", bad=problems > 0)
