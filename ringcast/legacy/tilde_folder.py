"""Releases up to 0.10 took the ``~`` of a ``data_dir`` literally, and 0.11 went on using such a folder."""

import os
import shlex
from pathlib import Path

from ringcast.errors import ConfigError


def refuse_tilde_folder(literal: str, expanded: str) -> None:
    """Raise `ConfigError` if a node's data lies at the `literal` path, so that it would start empty at `expanded`."""
    folder = Path(literal).absolute()
    if not os.path.exists(folder / "node"):
        return
    home = Path(expanded)
    if os.path.lexists(home):
        move = f"It belongs in {home}, which exists already: move the files there if that holds no other node"
    else:
        commands = shlex.join(["mkdir", "-p", str(home.parent)]), shlex.join(["mv", str(folder), str(home)])
        move = f"It belongs in the home directory: move it with `{' && '.join(commands)}`"
    raise ConfigError(
        f"data_dir={literal!r}: this node's data lies in {folder}, in a folder that is literally called ~. {move}. "
        f"Or leave it there, and give data_dir={str(folder)!r}"
    )
