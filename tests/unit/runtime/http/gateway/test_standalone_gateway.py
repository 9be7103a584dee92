"""`ringcast gateway` as a process, and the OpenAPI document that it serves."""

import asyncio
import json
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from click.testing import CliRunner
from openapi_spec_validator import OpenAPIV31SpecValidator

from ringcast.runtime.cli.commands import cli
from tests.integration.web.processes import Commands
from tests.project.test_docs import DOCS, Session, blocks
from tests.unit.runtime.codec.samples import ROOT
from tests.unit.runtime.http.gateway import shop
from tests.unit.runtime.places import Place, gates

pytestmark = pytest.mark.slow

GENERATED_CALLS = """
import sys
from actors_client import Client
from actors_client.api.cart import cart_add, cart_find
from actors_client.models import CartAdd

with Client(sys.argv[1], headers={"user": "ann"}, verify_ssl=False, httpx_args={"trust_env": False}) as client:
    print(cart_add.sync("eve", client=client, body=CartAdd(item="tea", n=3)))
    print(cart_add.sync("eve", client=client, body=CartAdd(item="saffron")).detail)
    print(cart_find.sync("eve", client=client, tags=["a", "b"]))
"""


def python(folder: Path, *arguments: str) -> str:
    return subprocess.check_output([sys.executable, *arguments], cwd=folder, text=True, timeout=120)


def check_generated_client(document: object, url: str, folder: Path) -> None:
    (folder / "openapi.json").write_text(json.dumps(document))
    (folder / "config.json").write_text('{"post_hooks": []}')
    options = ["--path=openapi.json", "--config=config.json", "--meta=none", "--fail-on-warning"]
    python(folder, "-m", "openapi_python_client", "generate", *options)
    assert python(folder, "-c", GENERATED_CALLS, url).splitlines() == ["3", "no saffron", "['a', 'b'] 1 None"]


def test_the_tutorials_cart_is_served_by_a_gateway_alone(tmp_path: Path) -> None:
    for block in blocks(DOCS / "guides/tutorial.md"):
        if block.language == "python":
            Session(tmp_path).save(block)
    with Commands(tmp_path) as commands:
        node = commands.start("up", "carts", "--alone")
        gateway = commands.start("gateway", "carts", "--http=127.0.0.1:0", f"--seed={node['address']}")
        with httpx.Client(base_url=gateway["url"], timeout=60, trust_env=False) as web:
            assert web.post("Cart/ann/add", json={"item": "tea"}).json() == ["tea"]
            assert web.post("Cart/ann/empty", json={"paid": ["tea"]}).status_code == 404  # it is not exposed
            assert web.post("Cart/ann/add", json={"item": 5}).status_code == 422
            assert web.post("Cart/ann/add", json={"item": "jam"}).json() == ["tea", "jam"]


@pytest.mark.parametrize("role", ["member", "client"])
async def test_the_standalone_gateway_serves_until_sigterm(here: Place, role: str, tmp_path: Path) -> None:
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
            if role == "member":
                await asyncio.to_thread(check_generated_client, document, str(web.base_url), tmp_path)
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
