"""The examples that compute on the cluster and read data where it lives. All servers are local."""

from __future__ import annotations

import asyncio
import importlib
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from examples.s3_tasks import summarize_all
from ringcast import Node, NodeConfig
from tests.integration.test_tasks import MEMBER
from tests.servers import postgresql_server
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[2]
KEY, SECRET = "dummy-key", "dummy-secret"


def output_of(example: str, *arguments: str, **variables: str) -> str:
    environment = {**os.environ, "RINGCAST_DISCOVERY": "none", "RINGCAST_CLUSTER": new_cluster(), **variables}
    command = [sys.executable, str(ROOT / "examples" / f"{example}.py"), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, env=environment)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Traceback" not in done.stderr
    return done.stdout


def test_rate_limited_queue() -> None:
    output = output_of("rate_limited_queue", "--products=100")
    assert "killed a node after" in output
    assert output.endswith("100 products: each is stored, and correct\n")


def test_grid_search() -> None:
    output = output_of("grid_search")
    assert re.search(r"nodes left: 1; tasks that ran again: [1-9]", output)
    assert output.endswith("the same scores as on one core\n")


def test_parquet() -> None:
    output = output_of("parquet")
    assert len(re.findall(r": [1-9]\d* rows from 2\d\d MB, same as DuckDB\n", output)) == 3, output


async def test_postgresql_tasks() -> None:
    with postgresql_server() as server:
        db = await importlib.import_module("asyncpg").connect(server.address)
        await db.execute(
            "create table reviews (id bigint primary key, body text); insert into reviews values (0, null);"
            "insert into reviews select n, 'Good good good fine fine tea' from generate_series(1, 10007) n"
        )
        await db.close()
        assert output_of("postgresql_tasks", DATABASE_URL=server.address) == "good 30021\nfine 20014\ntea 10007\n"


@pytest.fixture
def endpoint(monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    """Run an S3 server, and keep libraries from looking for credentials or servers anywhere else."""
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"):
        monkeypatch.setenv(name, os.devnull)
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("AWS_REGION", "us-east-1")
    server = importlib.import_module("moto.server").ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    monkeypatch.setenv("AWS_ENDPOINT_URL", address := f"http://127.0.0.1:{server.get_host_and_port()[1]}")
    yield address
    server.stop()


async def test_bucket_with_credentials_that_only_the_working_node_has(endpoint: str) -> None:
    arrow, fs, parquet = map(importlib.import_module, ("pyarrow", "pyarrow.fs", "pyarrow.parquet"))
    files = fs.S3FileSystem(
        access_key=KEY, secret_key=SECRET, region="us-east-1", endpoint_override=endpoint, allow_bucket_creation=True
    )
    files.create_dir("shop")
    for number, name in enumerate(["2026/0.parquet", "2026/1.parquet", "2026/2.draft", "2025/3.parquet"]):
        parquet.write_table(arrow.table({"shop": [7, 7], "cents": [100, number]}), f"shop/{name}", filesystem=files)
    environment = {**os.environ, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET, "RINGCAST_LOG": "debug"}
    async with Node(cluster=new_cluster(), discovery=[], hosts=[], config=NodeConfig(task_slots=0)) as node:
        command, pipe = [sys.executable, "-c", MEMBER, node.cluster, node.address], subprocess.PIPE
        member = await asyncio.create_subprocess_exec(*command, env=environment, stdin=pipe, stderr=pipe)
        try:
            written = await asyncio.wait_for(summarize_all(node, "s3://shop/2026/*.parquet", "s3://shop/totals"), 120)
        finally:
            _, log = await member.communicate(b"\n")
    assert written == [f"s3://shop/totals/2026/{number}.parquet" for number in range(2)]
    totals = parquet.read_table("shop/totals/2026", filesystem=files).to_pydict()
    assert totals == {"shop": [7, 7], "cents_sum": [100, 101]}
    assert log
    assert SECRET.encode() not in log
    arguments = "s3://shop/2025/*.parquet", "s3://shop/totals/"
    assert output_of("s3_tasks", *arguments, **environment) == "s3://shop/totals/2025/3.parquet\n"
