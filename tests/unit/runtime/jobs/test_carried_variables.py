"""A plain-function job reads the carried variables of its sender, and leaves none to the next job."""

from __future__ import annotations

import os
import subprocess
import sys
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

from ringcast import Backoff, Node, NodeConfig, current_job, job
from ringcast.testing import cluster, simulated

tenant: ContextVar[str] = ContextVar("tenant", default="-")


class Request:
    user: ContextVar[str] = ContextVar("user", default="-")


@job(name="carried.read", tries=2, backoff=Backoff(0.001))
def read(*, fails_once: bool = False) -> str:
    seen = f"{tenant.get()} {Request.user.get()}"
    tenant.set("left over")
    attempt = current_job()
    assert attempt is not None
    if fails_once and attempt.attempt == 1:
        raise ValueError(seen)
    return seen


def carried() -> list[ContextVar[str]]:
    return [tenant, Request.user, ContextVar("in no module")]


async def check_jobs(node: Node, variables: list[ContextVar[str]]) -> None:
    async def result(**options: Any) -> str:
        return await (await node.enqueue(read, **options)).result()

    with tenant.set("acme"), Request.user.set("ann"), variables[-1].set("unread"):
        assert await result() == "acme ann"
    with tenant.set("zeta"):
        assert await result() == "zeta -"
        assert await result(fails_once=True) == "zeta -"
    assert await result() == "- -"
    assert await result(fails_once=True) == "- -"


@simulated
async def test_a_simulated_job_reads_its_senders_values() -> None:
    variables = carried()
    async with cluster(1, hosts=[__name__], carry=variables) as c:
        await c.node(0).run(lambda node: check_jobs(node, variables))


@simulated
async def test_a_job_that_is_sent_by_value_reads_its_senders_values() -> None:
    local: ContextVar[str] = ContextVar("local")

    @job(name="carried.local")
    def read_local() -> str:
        return local.get("-")

    async def check(node: Node) -> None:
        with local.set("acme"):
            assert await (await node.enqueue(read_local)).result() == "acme"
        assert await (await node.enqueue(read_local)).result() == "-"

    async with cluster(1, hosts=[__name__], carry=[local]) as c:
        await c.node(0).run(check)


@pytest.mark.parametrize("is_inline", [True, pytest.param(False, marks=pytest.mark.slow)])
async def test_a_real_job_reads_its_senders_values(is_inline: bool) -> None:
    variables = carried()
    config = NodeConfig(job_workers=1, inline_jobs=is_inline)
    async with Node(
        discovery=[], listen="127.0.0.1:0", secret=os.urandom(32), store="memory:", carry=variables, config=config
    ) as node:
        await check_jobs(node, variables)


MODULES = {
    "regions": "from contextvars import ContextVar\nregion = ContextVar('region', default='-')",
    "users": """
from contextvars import ContextVar
from types import SimpleNamespace
request = SimpleNamespace(user=ContextVar("user", default="-"))
""",
    "node_only": """
import os
from contextvars import ContextVar
assert os.environ.setdefault("NODE_PID", str(os.getpid())) == str(os.getpid())
unread = ContextVar("unread")
""",
    "script": """
import os
from contextvars import ContextVar

import users
from node_only import unread
from regions import region
from ringcast import Node, NodeConfig, job, run

tenant = ContextVar("tenant", default="-")

class Plan:
    name = ContextVar("plan")

@job
def read() -> str:
    import users
    seen = f"{tenant.get()} {Plan.name.get('-')} {region.get()} {users.request.user.get()}"
    tenant.set("left over")
    return seen

async def main():
    carry = [tenant, Plan.name, region, users.request.user, unread]
    options = dict(discovery=[], listen="127.0.0.1:0", secret=os.urandom(32), store="memory:")
    async with Node(carry=carry, config=NodeConfig(job_workers=1), **options) as node:
        for value in ("a", "b", None):
            tokens = [variable.set(value) for variable in carry if value]
            print(await (await node.enqueue(read)).result(), flush=True)
            for token in tokens:
                token.var.reset(token)

run(main())
""",
}


@pytest.mark.slow
def test_a_scripts_job_reads_its_own_variables_and_those_of_modules(tmp_path: Path) -> None:
    for name, source in MODULES.items():
        (tmp_path / f"{name}.py").write_text(source)
    done = subprocess.run([sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert done.stdout.splitlines() == ["a a a a", "b b b b", "- - - -"], done.stderr
