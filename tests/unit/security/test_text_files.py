"""However a secret was saved, it gives the keys that it gave release 0.11, or is refused with a command for that."""

from __future__ import annotations

import codecs
import json
import os
import re
import shlex
import struct
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from ringcast.errors import ConfigError
from ringcast.legacy.convert_file import convert_file
from ringcast.runtime.http.settings import read_token
from ringcast.security.credential import Credential, issue
from ringcast.security.private import read_private
from ringcast.security.secret import Secret, new_key
from tests.unit.security.secret_files import FILES, OTHER, PLAIN, TEXTS, accepted_keys

RECORDED: dict[str, str] = json.loads(Path(__file__).with_name("secret_files.json").read_text())


def saved(path: Path, data: bytes) -> Path:
    path.write_bytes(data)
    path.chmod(0o600)
    return path


def command_for(read: Callable[[Path], object], path: Path) -> list[str] | None:
    """Return the command that the refusal of a file names, if there is one."""
    try:
        read(path)
    except ConfigError as error:
        if found := re.search(r"Convert it in place with `(.*)`", str(error)):
            return shlex.split(found[1])
    return None


def convert_if_told(read: Callable[[Path], object], path: Path) -> bool:
    command = command_for(read, path)
    if command is not None:
        CliRunner().invoke(convert_file, command[3:], catch_exceptions=False)
    return command is not None


@pytest.mark.parametrize("kind", [*TEXTS, "binary"])
def test_no_file_gives_other_keys_than_before(kind: str, tmp_path: Path) -> None:
    for name, data in FILES.items():
        if name.startswith(kind):
            assert accepted_keys(data) in (RECORDED[name], ""), name
            path = saved(tmp_path / "secret", data)
            if convert_if_told(Secret.read, path):
                assert name.removeprefix(f"{kind}, ") in OTHER
            assert accepted_keys(path.read_bytes()) == RECORDED[name], name


@pytest.mark.parametrize("how", [how for how in PLAIN | OTHER if how not in ("in quotes", "with a NUL")])
def test_a_credential_says_the_same_however_it_was_saved(tmp_path: Path, how: str) -> None:
    credential = issue(Secret((new_key(1),)), "shop", "client", "till", now=1_795_344_000, ttl=60)
    path = saved(tmp_path / "till", (PLAIN | OTHER)[how](credential.render()))
    assert convert_if_told(Credential.read, path) == (how in OTHER)
    found = Credential.read(path)
    assert (found.identity, found.nodes) == (credential.identity, credential.nodes)


def test_a_converted_token_stays_the_same_text(tmp_path: Path) -> None:
    path = saved(tmp_path / "token", TEXTS["hexadecimal"].encode("utf-16"))
    assert convert_if_told(read_token, path)
    assert read_token(path) == TEXTS["hexadecimal"].strip()


def test_a_binary_key_is_not_converted(tmp_path: Path) -> None:
    path = saved(tmp_path / "secret", FILES["binary, after b''"])
    assert "needs no conversion" in CliRunner().invoke(convert_file, [str(path)]).output
    assert path.read_bytes() == FILES["binary, after b''"]


@pytest.mark.slow
def test_the_command_runs_as_it_is_printed(tmp_path: Path) -> None:
    path = saved(tmp_path / "my secret", FILES["two keys, by PowerShell"])
    path.chmod(0o400)
    subprocess.run(command_for(Secret.read, path) or [], check=True, capture_output=True)
    assert " ".join(key.id for key in Secret.read(path).accepted) == RECORDED["two keys, by PowerShell"]
    assert path.stat().st_mode & 0o777 == 0o400


@pytest.mark.parametrize("quoted", ['"{}"', "'{}'", ' "{}" \r\n', "# a note\n\n'{}'\n"])
def test_quotes_are_no_part_of_a_key(quoted: str) -> None:
    key = new_key(1_795_344_000)
    assert Secret.parse(quoted.format(key.line()).encode(), "it").signing == key
    text = os.urandom(32).hex()
    assert Secret.parse(f'"{text}"'.encode(), "it").signing.material == text.encode()


@pytest.mark.parametrize("spoiled", ["RINGCAST_SECRET={}", "{} # mine", "key: {}", "Schlüssel {}"])
def test_a_key_with_something_beside_it_is_refused_and_not_another_secret(spoiled: str) -> None:
    with pytest.raises(ConfigError, match="a line that is not a key"):
        Secret.parse(spoiled.format(new_key(1_795_344_000).line()).encode(), "it")


def test_random_bytes_are_kept_to_the_last_bit(tmp_path: Path) -> None:
    for mark in (codecs.BOM_UTF8, codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, b"\r\n", b" "):
        raw = mark + os.urandom(40) + b"\r\n"
        assert read_private(saved(tmp_path / "raw", raw), "it") == raw
        assert Secret.parse(raw, "it").signing.material == raw


# ---- whose file it is ------------------------------------------------------------------------------------

SERVICE, GROUP = 12345, 2000


def taken_by_a_service(path: Path, groups: list[int]) -> str:
    """Read the secret as another user in these groups; return the error, or an empty string."""
    program = f"""
import os, pathlib, sys
from ringcast.errors import ConfigError
from ringcast.security.private import read_private

os.setgroups({groups})
os.setgid({SERVICE})
os.setuid({SERVICE})
try:
    read_private(pathlib.Path(sys.argv[1]), "the secret")
except ConfigError as error:
    print(error)
"""
    return subprocess.check_output([sys.executable, "-c", program, path], text=True, timeout=120)


@pytest.fixture
def mount() -> Iterator[Path]:
    """A temporary folder that other users can reach, unlike `tmp_path`."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        yield Path(name)


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can make files of other users")
@pytest.mark.parametrize(
    ("owner", "group", "mode", "groups", "why"),
    [
        (0, GROUP, 0o440, [GROUP], ""),
        (0, GROUP, 0o640, [GROUP], ""),
        (SERVICE, SERVICE, 0o400, [], ""),
        (0, GROUP, 0o444, [GROUP], "open to others"),
        (0, GROUP, 0o660, [GROUP], "open to others"),
        (0, GROUP, 0o440, [], "has to belong to that user, or to root and a group"),
        (SERVICE, GROUP, 0o440, [GROUP], "chmod 600"),
        (1, GROUP, 0o440, [GROUP], "open to others"),
    ],
)
def test_a_mounted_secret_is_as_private_as_a_mount_can_be(
    owner: int, group: int, mode: int, groups: list[int], why: str, mount: Path
) -> None:
    data = mount / "..2026_01_01"
    data.mkdir(mode=0o755)
    (data / "secret").write_text(new_key(1).line())
    os.chown(data / "secret", owner, group)
    (data / "secret").chmod(mode)
    (mount / "..data").symlink_to(data.name)
    (mount / "secret").symlink_to("..data/secret")
    found = taken_by_a_service(mount / "secret", groups)
    assert why in found
    assert bool(why) == bool(found)


@pytest.mark.skipif(os.geteuid() != 0 or sys.platform != "linux", reason="needs root and POSIX ACLs")
def test_a_systemd_credential_is_accepted(mount: Path) -> None:
    (mount / "secret").write_text(new_key(1).line())
    # user::r--, user:SERVICE:r--, group::---, mask::r--, other::---
    entries = [(1, 4, -1), (2, 4, SERVICE), (4, 0, -1), (16, 4, -1), (32, 0, -1)]
    acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
    try:
        os.setxattr(mount / "secret", "system.posix_acl_access", acl)
    except OSError as error:
        pytest.skip(f"this file system has no ACLs: {error}")
    assert taken_by_a_service(mount / "secret", []) == ""
