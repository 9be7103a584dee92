"""A node with a blocked loop names the line to those who may read its reports, and to nobody else."""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ringcast import Node
from ringcast.runtime.cli.inquiry import Inquiry
from ringcast.runtime.reports.errors import BlockedError, NoAnswerError
from ringcast.runtime.reports.overview import build_overview
from ringcast.runtime.reports.stalls import ask_watchdog
from ringcast.security.trust import Trust
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import new_cluster


async def test_a_blocked_node_names_its_line_only_to_full_members(tmp_path: Path) -> None:
    cluster, secret, other, limited = new_cluster(), tmp_path / "secret", tmp_path / "other", tmp_path / "limited"
    for file in (secret, other):
        await invoke("secret", "new", file)
    rights = ("--role=node", "--name=worker", "--allow=Cart.*")
    await invoke("secret", "issue", f"--cluster={cluster}", f"--secret={secret}", *rights, f"--out={limited}")
    operator = Trust.found(secret, cluster)
    refused = [Trust.found(other, cluster), Trust.found(limited, cluster), Trust.found(secret, "elsewhere")]

    async def ask_while_blocked() -> BlockedError:
        for seconds in (0.2, 0.4, 0.8, 2, 4, 4, 4, 4):
            with pytest.raises(NoAnswerError) as caught:
                await Inquiry(operator, None, seconds).request(member, "report", {})
            if isinstance(caught.value, BlockedError):
                assert [await ask_watchdog(trust, node.address, None) for trust in refused] == [None] * 3
                assert await ask_watchdog(operator, node.address, "another") is None
                return caught.value
        pytest.fail("the node never named the line")

    async with Node(cluster=cluster, secret=secret, discovery=[], hosts=[]) as node:
        [member] = node._instance.reports.member_rows()
        with ThreadPoolExecutor(1) as pool:
            error, line = pool.submit(asyncio.run, ask_while_blocked()).result(), sys._getframe().f_lineno
        async with asyncio.timeout(60):
            while await ask_watchdog(operator, node.address, node.id) is not None:
                pass
    overview = build_overview([(member, error)], time.time())
    [found] = overview["attention"]
    assert (found["rule"], found["grave"], overview["nodes"][0]["state"]) == ("blocked", True, "blocked")
    assert found["what"].endswith(f"test_stalls.py:{line}")
