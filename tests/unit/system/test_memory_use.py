"""The memory of containers and of processes."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ringcast.system.hardware import memory_limit
from ringcast.system.memory_use import container_bytes, family_bytes, node_bytes, node_bytes_without, unshared_bytes

MIB = 1 << 20


def write(root: Path, files: dict[str, object]) -> None:
    for name, content in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"{content}\n")


def test_version_2_counts_the_pod_with_its_shared_memory_but_without_its_cache(tmp_path: Path) -> None:
    pod = "sys/fs/cgroup/pod"
    write(
        tmp_path,
        {
            "proc/self/cgroup": "0::/pod/container",
            f"{pod}/container/memory.max": 512 * MIB,
            f"{pod}/memory.max": 512 * MIB,
            f"{pod}/memory.current": 500,
            f"{pod}/memory.stat": "anon 100\nfile 390\nshmem 40\nactive_file 50\ninactive_file 300\nslab_reclaimable 4",
        },
    )
    assert memory_limit(tmp_path) == (512 * MIB, tmp_path / pod)
    assert container_bytes(tmp_path / pod) == 146


def test_version_1_counts_the_groups_below_too(tmp_path: Path) -> None:
    group = "sys/fs/cgroup/memory"
    write(
        tmp_path,
        {
            "proc/self/cgroup": "4:memory:/docker/123",  # the container sees only its own group, as the root
            f"{group}/memory.limit_in_bytes": 512 * MIB,
            f"{group}/memory.usage_in_bytes": 500,
            f"{group}/memory.stat": "active_file 1\ninactive_file 1\ntotal_active_file 50\ntotal_inactive_file 300",
        },
    )
    assert memory_limit(tmp_path) == (512 * MIB, tmp_path / group)
    assert container_bytes(tmp_path / group) == 150


def test_version_1_has_the_limit_of_a_parent_that_the_container_cannot_see(tmp_path: Path) -> None:
    group = "sys/fs/cgroup/memory"
    stat = f"cache 1\nhierarchical_memory_limit {512 * MIB}\nhierarchical_memsw_limit {256 * MIB}"
    write(tmp_path, {f"{group}/memory.limit_in_bytes": 2**63 - 4096, f"{group}/memory.stat": stat})
    assert memory_limit(tmp_path) == (512 * MIB, tmp_path / group)


def test_without_a_limit_there_is_no_group(tmp_path: Path) -> None:
    write(tmp_path, {"sys/fs/cgroup/memory.max": "max", "sys/fs/cgroup/memory/memory.limit_in_bytes": 2**63 - 4096})
    assert memory_limit(tmp_path).group is None
    assert container_bytes(tmp_path) is None


@pytest.mark.skipif(sys.platform == "win32", reason="Windows does not list descendants")
@pytest.mark.parametrize("splits_shared", [False, True])
def test_a_process_counts_with_its_descendants(splits_shared: bool) -> None:
    large = "import sys; held = b'x' * (60 << 20); print(flush=True); sys.stdin.read()"
    command = ["sh", "-c", '"$0" -S -c "$1"; true', sys.executable, large]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as shell:
        assert shell.stdout is not None
        shell.stdout.readline()
        assert 60 * MIB < family_bytes([shell.pid], splits_shared=splits_shared)[shell.pid] < 90 * MIB
        assert node_bytes([], splits_shared=splits_shared) > 70 * MIB
    assert family_bytes([shell.pid], splits_shared=splits_shared) == {shell.pid: 0}


FORKING = """
import os, sys
shared = b"x" * (60 << 20)
if os.fork() == 0:
    own = b"x" * (20 << 20)
    print(os.getpid(), flush=True)
sys.stdin.read()
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux says which pages are shared")
def test_a_fork_adds_only_what_it_does_not_share_with_its_server() -> None:
    command = [sys.executable, "-S", "-c", FORKING]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        assert server.stdout is not None
        fork = int(server.stdout.readline())
        sizes = unshared_bytes([fork, server.pid])
        assert 20 * MIB < sizes[fork] < 30 * MIB
        assert 80 * MIB < sizes[server.pid] < 100 * MIB
        assert 55 * MIB < node_bytes_without([fork]) - node_bytes_without([server.pid]) < 80 * MIB


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux says which pages are shared")
def test_pages_that_the_other_descendants_of_a_node_share_count_once() -> None:
    before = node_bytes_without([])
    command = [sys.executable, "-S", "-c", FORKING]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout is not None
        parent.stdout.readline()
        assert 75 * MIB < node_bytes_without([]) - before < 110 * MIB


def test_this_process_has_a_size() -> None:
    assert family_bytes([os.getpid()], splits_shared=False)[os.getpid()] > 5 * MIB
