"""Operators see what a run was given, got and raised. The dashboard shows values only with its option."""

from __future__ import annotations

import json
from urllib.parse import urlencode

from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.cli.run_stories import CARD, node_with_stories
from tests.unit.runtime.http.web_client import get


async def test_the_command_shows_values_and_the_dashboard_does_not() -> None:
    async with node_with_stories(shows_values=False) as node:

        async def shown(*words: str) -> str:
            where = f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=30"
            return (await invoke("runs", "show", *words, *where)).stdout

        failed, denied, blocked = [await shown(id) for id in ("failed", "denied", "blocked")]
        assert 'Arguments: address={"city":"<img src=x>\\u202eevil\\x9b"}, card="**** 1111", notes=["long ' in failed
        assert "… (50,004 characters)" in failed
        assert """Result of 'charge': {"cents":950,"token":"**********"}""" in failed
        assert 'return address["zip"]' in failed
        assert "denied by 'ann'" in denied
        assert '"too late"' in denied
        assert "Result: false" in denied
        assert "came to the step 'estimate'" in blocked
        assert 'asks: [{"cents": 950, "token": "**********"}]' in blocked
        assert not any(text in failed + denied + blocked for text in (CARD, "\u202e", "\x9b"))

        child = json.loads(await shown("failed", "--json"))["steps"][0]["child"]
        assert child["actor"] in failed
        assert 'Result: "shelf 4"' in await shown(child["id"])

        async def listed(query: str) -> list[dict[str, str]]:
            return list((await get(node.http_address, f"/api/runs?{query}")).json()["runs"])

        assert [run["id"] for run in await listed("class=stories.Warehouse")] == [child["id"]]
        assert await listed("id=failed&class=stories.Warehouse") == await listed("id=failed&status=done") == []
        [run] = await listed("id=failed")
        page = (await get(node.http_address, f"/api/runs?{urlencode(run | {'values': 'True'})}")).json()
        assert page["steps"][0]["child"] == child
        assert not any(text in json.dumps(page) for text in ("city", "shelf", "cents", "print_label"))
