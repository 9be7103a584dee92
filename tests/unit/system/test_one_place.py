"""Only `ringcast.system` asks which system it runs on, or uses a name that one of the systems lacks.

The import contract in .ci/layers.toml covers whole modules.
"""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
SIGNS = re.compile(
    r"""
      \bsys\.platform\b | \bos\.name\ *(==|!=|in\b) | \bplatform\.system\b | \bhasattr\((os|select|signal|socket|time),
    | ["']/(proc|sys|dev)/ | \bimport\ (grp|pwd|syslog|winreg)\b | \.add_signal_handler\(
    | \bos\.(fork|killpg|getuid|geteuid|pread|pwrite|sysconf|set[sp]g?id|fchmod|fchown|O_CLOEXEC|O_NONBLOCK)\b
    | \bsignal\.(SIG(KILL|HUP|CHLD|USR|ALRM|WINCH)|pthread_) | \bsocket\.(AF_UNIX|SO_REUSE|send_fds|recv_fds)
    """,
    re.VERBOSE,
)

AS_WINDOWS = """
import asyncio, mmap, os, select, signal, socket, sys, time
import click, concurrent.futures.process, ifaddr, rich.live, ssl, structlog, subprocess, zeroconf, zoneinfo
sys.modules.update(dict.fromkeys(["fcntl", "resource", "termios", "tty", "pwd", "grp", "uvloop"]))
for module, starts in [
    (time, ("clock_", "CLOCK_")),
    (signal, ("SIGUSR", "SIGCHLD", "SIGKILL", "SIGHUP", "SIGWINCH", "pthread_")),
    (os, ("fork", "register_at_fork", "getuid", "geteuid", "sysconf", "pread", "pwrite", "O_CLOEXEC", "memfd_")),
    (select, ("poll", "epoll", "PIPE_BUF")),
    (socket, ("AF_UNIX", "send_fds", "recv_fds")),
    (mmap, ("MAP_", "PROT_")),
]:
    for name in [name for name in vars(module) if name.startswith(starts)]:
        delattr(module, name)
sys.platform = "win32"
from ringcast import *
import ringcast.runtime.cli.commands, ringcast.testing
"""


def test_no_other_module_knows_the_operating_system() -> None:
    files = (
        file
        for part in ("actors", "discovery", "runtime", "ringcast")
        for file in (ROOT / part).rglob("*.py")
        if file.parent != ROOT / "ringcast/system"
    )
    found = {
        f"{file.relative_to(ROOT).as_posix()}: {sign[0]}"
        for file in files
        for sign in SIGNS.finditer(file.read_text("utf-8"))
    }
    assert found == set()


def test_everything_is_imported_without_the_names_that_windows_lacks() -> None:
    subprocess.run([sys.executable, "-c", AS_WINDOWS], check=True, timeout=60)
