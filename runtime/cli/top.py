"""`ringcast top`: the refresh loop and the keyboard. `top_screen` draws the tables."""

import asyncio
import contextlib
import re
import signal
import sys

import click
from rich.live import Live

from ringcast.system import signals, terminal

from ..reports.observer import ClusterObserver
from ..reports.shared_result import KEPT
from .inquiry import NoAnswerError
from .options import QueryOptions, Seconds, print_json, query_options, run
from .tables import console
from .top_screen import Screen

ESCAPE_SEQUENCE = re.compile(rb"\x1b[\[O][0-?]*[@-~]")
QUIT_KEYS = (b"\x1b", b"\x04", b"")
"""Esc on its own (arrow keys send more bytes), Ctrl-D, and the end of input."""


@click.command()
@query_options
@click.option("--every", type=Seconds(0.1, 60), default=2.0, show_default=True, help="Seconds between updates.")
@click.option("--once", is_flag=True, help="Print one result and exit.")
def top(options: QueryOptions, every: float, once: bool) -> None:
    """Watch the load on nodes, actor classes and queues.

    "busy" is the CPU time of the event loop's thread, and "stall" its longest block in the last minute. "loop time" is
    a class's share of all handlers' time on the loops, and "handler" a mean duration without the save. "wait" adds up
    the mean durations of the waiting messages.

    Keys: n nodes, c classes, q queues, t tasks and topics, s sort by the next column, Esc exit.

    If the output is not a terminal, prints the tables once, and exits with code 1 if a member does not respond. With
    --json, prints one document per line until interrupted.
    """
    observer = ClusterObserver(options.inquiry())
    with contextlib.suppress(KeyboardInterrupt):
        if options.as_json or once or not (sys.stdout.isatty() and sys.stdin.isatty()):
            sys.exit(run(_print(observer, options.as_json, every if options.as_json and not once else None)))
        run(_watch(observer, every))


async def _print(observer: ClusterObserver, as_json: bool, every: float | None) -> int:
    await observer.overview()  # rates need two reports
    await asyncio.sleep(KEPT)
    while True:
        overview = await observer.overview()
        if as_json:
            print_json(overview)
        else:
            console().print(Screen(overview).everything(console().width))
        if every is None:
            return int(any(node["state"] in ("silent", "blocked") for node in overview["nodes"]))
        await asyncio.sleep(every)


async def _watch(observer: ClusterObserver, every: float) -> None:
    screen = Screen(await observer.overview())
    live = Live(screen, console=console(), screen=True, auto_refresh=False)

    async def update() -> None:
        await asyncio.sleep(KEPT)
        while True:
            try:
                screen.overview = await observer.overview()
                screen.trouble = None
            except NoAnswerError as error:
                screen.trouble = str(error)
            live.refresh()
            await asyncio.sleep(every)

    def pressed(keys: bytes) -> None:
        if keys in QUIT_KEYS or keys.endswith(QUIT_KEYS[0]):
            updating.cancel()
        for key in ESCAPE_SEQUENCE.sub(b"", keys).decode(errors="ignore"):
            screen.press(key)
        live.refresh()

    updating = asyncio.create_task(update())
    signals.handle(signal.SIGTERM, updating.cancel)  # so that the terminal is restored
    terminal.on_resize(live.refresh)
    with terminal.keyboard(pressed), live, contextlib.suppress(asyncio.CancelledError):
        await updating
