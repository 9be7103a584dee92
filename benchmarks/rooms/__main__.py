"""The command line of the benchmarks of live rooms."""

import argparse
import asyncio
import os

from . import crowds, deliveries


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.rooms", description="Benchmarks of live rooms.")
    parser.add_argument("subject", choices=["deliveries", "presence"])
    parser.add_argument("--rounds", type=int, default=5, help="measurements of which each figure is the median")
    parser.add_argument("--scale", type=float, default=1.0, help="a factor for the numbers of sockets and entries")
    parser.add_argument("--systems", nargs="+", choices=deliveries.SYSTEMS, default=list(deliveries.SYSTEMS))
    options = parser.parse_args()

    os.environ.setdefault("RINGCAST_LOG", "error")
    if options.subject == "deliveries":
        deliveries.print_table(options.systems, options.rounds, options.scale)
    else:
        asyncio.run(crowds.print_tables(options.rounds, options.scale))
    print(f"\nLoad average over 5 minutes: {os.getloadavg()[1]:.1f}, on {os.cpu_count()} cores.")


if __name__ == "__main__":
    main()
