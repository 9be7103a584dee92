"""Shows the progress of a long command."""

import sys

import click

from ringcast._timing.clock import monotonic

_ON_TERMINAL, _IN_LOG = 0.1, 5.0
"""Seconds between reports of progress."""


class ProgressLine:
    """Progress on stderr: one line that is rewritten on a terminal, and a line now and then elsewhere."""

    def __init__(self) -> None:
        self._is_terminal = sys.stderr.isatty()
        self._step = ""
        self._next = 0.0

    def show(self, step: str, done: object) -> None:
        """Show how much of a step is done, unless that was shown a moment ago."""
        if step == self._step and monotonic() < self._next:
            return
        self._step = step
        self._next = monotonic() + (_ON_TERMINAL if self._is_terminal else _IN_LOG)
        text = f"{step} ({done})"
        click.echo(f"\r{text}\x1b[K" if self._is_terminal else text, nl=not self._is_terminal, err=True)

    def close(self) -> None:
        """Clear the line on a terminal."""
        if self._is_terminal and self._step:
            click.echo("\r\x1b[K", nl=False, err=True)
