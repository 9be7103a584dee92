"""If the new owner cannot accept a forwarded message, the original caller gets the error."""

from __future__ import annotations

import pytest

from tests.unit.runtime.routing.test_handing_over import Brittle, fails_alone


@pytest.mark.slow
@pytest.mark.thorough
async def test_a_caller_on_a_third_node_gets_the_failure() -> None:
    await fails_alone([lambda: Brittle(2)], None)
