"""`ringcast gateway` as a process, and the OpenAPI document that it serves."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner
from openapi_spec_validator import OpenAPIV31SpecValidator

from ringcast.runtime.cli.commands import cli
from tests.unit.runtime.codec.test_codec import ROOT
from tests.unit.runtime.http.gateway import shop
from tests.unit.runtime.places import Place, gates

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("role", ["member", "client"])
async def test_the_shop_alone_until_sigterm(here: Place, role: str, tmp_path: Path) -> None:
    module, cluster, credential = shop.__name__, f"--cluster={here.node.cluster}", tmp_path / "web.credential"
    options = ["--http=127.0.0.1:0", "--json", cluster, f"--seed={here.node.address}", "--key=Stock=int"]
    options += [f"--authenticate={module}:user_of", f"--authorize={module}:may", f"--error={module}:OutOfStock=409"]
    if role == "client":
        issued = CliRunner().invoke(
            cli, ["secret", "issue", cluster, "--role=client", "--name=web", f"--out={credential}"]
        )
        assert issued.exit_code == 0, issued.output
        options.append(f"--credential={credential}")
    command = [sys.executable, "-m", "ringcast", "gateway", module, *options]
    process = await asyncio.create_subprocess_exec(*command, cwd=ROOT, stdout=subprocess.PIPE)
    try:
        assert process.stdout is not None
        async with shop.browser(json.loads(await process.stdout.readline())["url"]) as web:
            await shop.check_requests(web, "ann" if role == "member" else "web")
            await shop.check_errors(web)
            document = (await web.get("/openapi.json")).json()
            OpenAPIV31SpecValidator(document).validate()
            schemas = document["components"]["schemas"]
            assert len({schema.get("title") for schema in schemas.values()}) == len(schemas)
            assert (schemas["Cart_add"]["required"], schemas["Cart_add"]["properties"]["n"]["default"]) == (["item"], 1)
            gates.clear()
            waiting = asyncio.create_task(web.post("/Till/2/wait"))
            await gates.entered("till", 30)
            async with web.stream("GET", "/Cart/1/feed") as feed:
                process.terminate()
                assert b"shutting down" in await feed.aread()
            gates.let_go("till")
            assert (await waiting).status_code == 204
        assert await process.wait() == 0
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()
