"""On every system, only its owner may use a private file, and one that others may use is refused."""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from ringcast import ConfigError
from ringcast.security.private import create_private, read_verbatim, write_private
from ringcast.system import private
from ringcast.system.private import temporary_file


def open_to_all(path: Path) -> None:
    """Let everyone read a file, or all that is created in a folder."""
    if sys.platform == "win32":
        import ctypes

        security, library = ctypes.c_void_p(), ctypes.windll.advapi32
        text = "D:(A;OICI;FA;;;WD)"
        assert library.ConvertStringSecurityDescriptorToSecurityDescriptorW(text, 1, ctypes.byref(security), None)
        assert library.SetFileSecurityW(str(path), 4, security)
    else:
        path.chmod(0o777)


def test_a_secret_is_private_even_in_a_folder_that_is_not(tmp_path: Path) -> None:
    open_to_all(tmp_path)
    path = tmp_path / "sécret 1"
    assert create_private(path, "one\n")
    assert not create_private(path, "two\n")
    assert read_verbatim(path, "the secret") == b"one\n"
    write_private(path, "three\n")
    assert read_verbatim(path, "the secret") == b"three\n"
    assert os.listdir(tmp_path) == [path.name]


def test_a_secret_that_others_may_read_is_refused_with_the_command_that_mends_it(tmp_path: Path) -> None:
    write_private(path := tmp_path / "secret", "one\n")
    open_to_all(path)
    with pytest.raises(ConfigError, match=f"is open to others.*{'icacls' if os.name == 'nt' else 'chmod 600'}"):
        read_verbatim(path, "the secret")


def test_a_child_process_can_read_a_temporary_file_until_it_is_removed() -> None:
    with temporary_file(b"one\n", is_for_children=True) as path:
        assert read_verbatim(path, "the secret") == b"one\n"
        reading = "import sys; print(open(sys.argv[1], 'rb').read())"
        assert subprocess.check_output([sys.executable, "-c", reading, path]).strip() == rb"b'one\n'"
    assert not path.exists()


@pytest.mark.skipif(not hasattr(os, "memfd_create"), reason="only Linux has files in memory")
def test_a_key_stays_off_the_disk_where_asking_for_access_is_forbidden(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", Mock(return_value=False))
    with temporary_file(b"key") as path:
        assert (path.parts[1], path.read_bytes()) == ("proc", b"key")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has files in memory")
def test_a_python_without_memfd_create_needs_no_temporary_folder(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr("tempfile.gettempdir", Mock(side_effect=FileNotFoundError))
    with temporary_file(b"key") as path:
        assert (path.read_bytes(), path.stat().st_mode & 0o777) == (b"key", 0o600)
    assert not path.exists()


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has files in memory")
def test_a_python_without_memfd_create_copes_with_full_shared_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    def new_file(folder: Path, prefix: str) -> tuple[int, Path]:
        descriptor, path = real_new_file(folder, prefix)
        if folder == Path("/dev/shm"):
            with open("/dev/full", "wb") as full:
                os.dup2(full.fileno(), descriptor)
        made.append(path)
        return descriptor, path

    made: list[Path] = []
    real_new_file = private.new_file
    monkeypatch.delattr(os, "memfd_create", raising=False)
    monkeypatch.setattr(private, "new_file", new_file)
    with temporary_file(b"key") as path:
        assert path.read_bytes() == b"key"
    assert not any(map(Path.exists, made))


@pytest.mark.skipif(sys.platform != "win32", reason="only Windows refuses a file that is open")
def test_a_secret_is_read_although_its_writer_has_not_let_go_yet(tmp_path: Path) -> None:
    write_private(path := tmp_path / "secret", "one\n")
    if sys.platform == "win32":
        from ringcast.system.win32 import close_handle, create_file

        delete, share_all, existing = 0x10000, 0x7, 3  # as a rename opens it
        threading.Timer(0.1, close_handle, [create_file(str(path), delete, share_all, existing)]).start()
    assert read_verbatim(path, "the secret") == b"one\n"
