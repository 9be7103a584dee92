"""Only `ringcast.system` asks which system it runs on, or uses a name that one of the systems lacks.

The import contract in pyproject.toml covers whole modules, and ``mypy --platform win32`` all names that it knows.
"""

from __future__ import annotations

import re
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


def test_no_other_module_knows_the_operating_system() -> None:
    packages = (file for part in ("actors", "discovery", "runtime", "security") for file in (ROOT / part).rglob("*.py"))
    found = {
        f"{file.relative_to(ROOT).as_posix()}: {sign[0]}"
        for file in (*(ROOT / "ringcast").glob("*.py"), *packages)
        for sign in SIGNS.finditer(file.read_text("utf-8"))
    }
    assert found == set()
