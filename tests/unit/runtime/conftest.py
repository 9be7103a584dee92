from __future__ import annotations

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from ringcast.runtime.routing import deadlines
from tests.unit.runtime.places import LOCAL, REMOTE, WAIT_LIMIT, Place, a_place, gates


@pytest_asyncio.fixture(params=[LOCAL, REMOTE])
async def place(request: pytest.FixtureRequest) -> AsyncIterator[Place]:
    """A calling node and the node that hosts its actors, local or remote."""
    async with a_place(request.param) as found:
        yield found


@pytest_asyncio.fixture
async def here() -> AsyncIterator[Place]:
    """One node."""
    async with a_place(LOCAL) as found:
        yield found


@pytest_asyncio.fixture
async def there() -> AsyncIterator[Place]:
    """Two nodes; all actors run on the other one."""
    async with a_place(REMOTE) as found:
        yield found


@pytest.fixture
def patient_for_reports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a caller whose time is up wait for the owner's report on its call, however busy the machine is."""
    monkeypatch.setattr(deadlines, "REPORT", WAIT_LIMIT)


@pytest.fixture(autouse=True)
def _new_gates() -> None:  # pyright: ignore[reportUnusedFunction]
    gates.clear()
