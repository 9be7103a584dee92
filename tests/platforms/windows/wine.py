"""Windows' own CPython under Wine: ``python -m tests.platforms.windows.wine ARGUMENTS...`` is its ``python.exe``.

It imports ringcast and the tests from the current folder. The first run installs Wine, conda-forge's Python and the
libraries of the tests, for which it needs root, ``micromamba`` and ``uv``. Each run has a Windows of its own, in which
only the loopback exists. Its processes and its drive C: are gone at the end; Z: is this machine's root.

Variables:
    WINDOWS_HOME: The folder of the installation, by default ``.venv-windows`` in the checkout.
    WINDOWS_SECONDS: The time limit of a run, by default 900.
    WINDOWS_POSTGRESQL: If set, Linux's PostgreSQL runs on that loopback, and ``TESTS_POSTGRESQL`` has its address.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import signal
import struct
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from pathlib import Path

import psutil

from tests import namespaces, servers

ROOT = Path(__file__).resolve().parents[3]
HOME = Path(os.environ.get("WINDOWS_HOME") or ROOT / ".venv-windows").resolve()
PYTHON = HOME / "python"
WHEELS = HOME / "wheels"
"""The libraries, for a pip under Wine."""
WINE = Path("/usr/lib/wine")
VERSION = "3.14"

_PREFIX = HOME / "prefix"
"""Drive C: and the registry, as each run finds them."""
_SCRATCH = HOME / "scratch"
"""Empty, except within a run, which keeps its changes to the prefix there."""
_SERVERS = Path(f"/tmp/.wine-{os.getuid()}")
"""The folder in which programs look for their wineserver."""


def on_windows(path: Path) -> str:
    """Return the name that a file of this machine has under Wine."""
    return "Z:" + str(path.resolve()).replace("/", "\\")


def install() -> None:
    """Install whatever is missing. The libraries are installed again when pyproject.toml asks for others."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    project = settings["project"]
    builder = [*settings["build-system"]["requires"], "editables"]  # hatchling asks for it in an editable install
    libraries = "\n".join([*project["dependencies"], *project["optional-dependencies"]["test"], *builder, "fastapi"])
    HOME.mkdir(parents=True, exist_ok=True)
    with (HOME / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        servers.program("ip")
        servers.program("wine64", folder=WINE)
        installed = HOME / f"libraries-{VERSION}.txt"
        if not installed.exists():
            _install_python()
            _make_prefix()
        elif installed.read_text() == libraries:
            return
        _install_libraries(libraries)
        installed.write_text(libraries)


def _install_python() -> None:
    shutil.rmtree(PYTHON, ignore_errors=True)
    create = [_tool("micromamba"), "create", "--quiet", "--yes", "--prefix", str(PYTHON), "--platform", "win-64"]
    create += ["--override-channels", "--channel", "conda-forge", f"python={VERSION}"]
    subprocess.run(create, env=os.environ | {"CONDA_OVERRIDE_WIN": "10"}, stdout=sys.stderr, check=True, timeout=600)
    for twin in ("lib", "bin"):  # micromamba unpacks pip as for Linux, and Windows takes lib for Lib
        shutil.rmtree(PYTHON / twin, ignore_errors=True)
    (PYTHON / "DLLs/_wmi.pyd").unlink()  # it fails under Wine 8, and `platform` does without
    copying = (library := PYTHON / "Lib/shutil.py").read_bytes()
    library.unlink()  # it is a hard link into micromamba's cache
    library.write_bytes(copying.replace(b'hasattr(_winapi, "CopyFile2")', b"False"))  # Wine 8 lacks that function
    (PYTHON / "bcryptprimitives.dll").write_bytes(_forwarder(b"ProcessPrng", b"advapi32.SystemFunction036"))


def _forwarder(function: bytes, target: bytes) -> bytes:
    """Return a DLL whose one function is that of another DLL. Rust's extensions import one that Wine 8 lacks."""
    page, block = 0x1000, 0x200
    tables, texts = page + 40, page + 52
    exports = struct.pack("<12x7I", texts, 1, 1, 1, tables, tables + 4, tables + 8)
    exports += struct.pack("<3I", texts + len(function) + 1, texts, 0) + function + b"\0" + target + b"\0"
    header = struct.pack("<2s58xI4s2H12x2H", b"MZ", 64, b"PE", 0x8664, 1, 240, 0x2022)
    header += struct.pack("<H22xQ2IH6xH6x2I4xH2x", 0x20B, 0x180000000, page, block, 6, 6, 2 * page, block, 3)
    header += struct.pack("<4Q4x3I120x", 0x100000, page, 0x100000, page, 16, page, len(exports))
    header += struct.pack("<8s4I12xI", b".edata", len(exports), page, block, block, 0x40000040)
    return header.ljust(block, b"\0") + exports.ljust(block, b"\0")


def _make_prefix() -> None:
    shutil.rmtree(_PREFIX, ignore_errors=True)
    _PREFIX.mkdir()
    (_PREFIX / "wineserver").write_text(_SERVERS.name)  # or else Debian's Wine draws a name
    _SCRATCH.mkdir(exist_ok=True)
    # The mount manager would double the cost of each `os.stat`, only to add the drive's serial number.
    no_mounts = r"reg add 'HKLM\System\CurrentControlSet\Services\MountMgr' /v Start /t REG_DWORD /d 4 /f"
    steps = [f"{WINE}/wine64 {step}" for step in ("wineboot --init", "winecfg -v win10", no_mounts)]
    boot = " && ".join([*steps, f"{WINE}/wineserver64 --wait"])
    settings = [f"{name}={value}" for name, value in _settings(_PREFIX).items()]
    if _apart(["env", *settings, "sh", "-c", boot], 600):
        sys.exit("Wine could not set itself up.")


def _install_libraries(libraries: str) -> None:
    packages = PYTHON / "Lib/site-packages"
    target = ["--python-version", VERSION, "--only-binary", ":all:"]
    for_uv = [*target, "--python", sys.executable, "--python-platform", "x86_64-pc-windows-msvc"]
    # uv chooses the versions, because pip would read the requirements' conditions as they are on Linux.
    choose = [_tool("uv"), "pip", "compile", "-", *for_uv, "--no-header", "--no-annotate"]
    chosen = subprocess.check_output(choose, input=libraries, text=True).split()
    download = [sys.executable, "-m", "pip", "download", "--quiet", *target, "--platform", "win_amd64", "--no-deps"]
    subprocess.run([*download, "--dest", str(WHEELS), *chosen], check=True, timeout=900)
    unpack = [_tool("uv"), "pip", "install", "--quiet", *for_uv, "--no-index", "--find-links", str(WHEELS)]
    subprocess.run([*unpack, "--target", str(packages), *chosen], check=True, timeout=900)
    plugin = packages / "ringcast-0.dist-info"  # tells pytest of the plug-in, whose code the current folder has
    plugin.mkdir(exist_ok=True)
    (plugin / "METADATA").write_text("Metadata-Version: 2.1\nName: ringcast\nVersion: 0\n")
    (plugin / "entry_points.txt").write_text("[pytest11]\nringcast = ringcast.pytest_plugin\n")


def _tool(name: str) -> str:
    found = shutil.which(name, path=f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}")
    return found or sys.exit(f"Installing Windows' Python needs {name}, which is not on the path.")


def _settings(prefix: Path) -> dict[str, str]:
    return {
        "WINEPREFIX": str(prefix),
        "WINEDEBUG": "-all",
        # No dialogs, menus or debugger. NumPy needs Microsoft's own C library.
        "WINEDLLOVERRIDES": "mscoree,mshtml,winemenubuilder.exe,winedbg.exe=;ucrtbase=n,b",
        "WINEPATH": f"{on_windows(PYTHON)};{on_windows(PYTHON / 'Library/bin')}",
        "LC_ALL": "C.UTF-8",
    }


def _apart(command: Sequence[str], seconds: float) -> int:
    """Run a command of Linux in new namespaces, where no other run's wineserver can be found."""
    private = 'mkdir -p -m 700 "$0" && mount -t tmpfs -o mode=700 none "$0" && mount -t tmpfs none /dev/shm'
    bounded = ["timeout", "--verbose", "--foreground", "--kill-after=5", str(seconds), *command]
    # The shell stays as the first process, to collect those that lose their parent.
    status = namespaces.run_apart(["bash", "-c", f'{private} && "$@"; exit', str(_SERVERS), *bounded])
    return sys.exit("Wine runs in namespaces of its own, and none can be made here.") if status is None else status


def _own_prefix() -> Path:
    """Return a prefix that begins as the installed one, and keeps its changes in memory."""
    subprocess.run(["mount", "-t", "tmpfs", "none", _SCRATCH], check=True)
    prefix, changes, work = (_SCRATCH / name for name in ("prefix", "changes", "work"))
    for folder in (prefix, changes, work):
        folder.mkdir()
    layers = f"lowerdir={_PREFIX},upperdir={changes},workdir={work}"
    subprocess.run(["mount", "-t", "overlay", "-o", layers, "none", prefix], check=True)
    return prefix


def _stop_wine(environment: dict[str, str]) -> None:
    """End the processes of Wine. Only those of this run are visible in its namespace."""
    subprocess.run([WINE / "wineserver64", "--kill"], env=environment)
    # A process that is killed while Wine loads it can outlive the server, and would keep the output open for ever.
    for process in psutil.process_iter(["exe"]):
        if process.info["exe"] == str(WINE / "wine64"):
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()


def _run(arguments: Sequence[str]) -> int:
    environment = os.environ | _settings(_own_prefix()) | {"PYTHONPATH": on_windows(Path.cwd())}
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(1))  # to remove the database at the time limit, too
    with contextlib.ExitStack() as stack:
        if os.environ.get("WINDOWS_POSTGRESQL"):
            environment["TESTS_POSTGRESQL"] = stack.enter_context(servers.postgresql_server()).address
        # Under Wine, Python does not start if a standard stream is a file of Linux.
        given = subprocess.Popen("cat", stdout=subprocess.PIPE).stdout if Path("/dev/stdin").is_file() else None
        out, errors = (stack.enter_context(subprocess.Popen("cat", stdin=subprocess.PIPE, stdout=fd)) for fd in (1, 2))
        stack.callback(_stop_wine, environment)
        command = [str(WINE / "wine64"), str(PYTHON / "python.exe"), *arguments]
        return subprocess.call(command, env=environment, stdin=given, stdout=out.stdin, stderr=errors.stdin)


def main(arguments: Sequence[str]) -> int:
    if namespaces.is_apart():
        return _run(arguments)
    for name in ("DISPLAY", "PYTHONDONTWRITEBYTECODE", "TESTS_NEED_PROGRAMS", "TMPDIR", "VIRTUAL_ENV"):
        os.environ.pop(name, None)
    install()
    if os.environ.get("WINDOWS_POSTGRESQL"):
        servers.program("postgres")
    os.environ["PYTHONPATH"] = str(ROOT)
    again = [sys.executable, "-P", "-m", "tests.platforms.windows.wine", *arguments]
    return _apart(again, float(os.environ.get("WINDOWS_SECONDS", 900)))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
